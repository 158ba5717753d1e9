"""From one node to three, seven, five and three, each step one command, while a writer writes.

The writer uses a node that stays, and writes as fast as it gets answers. At the end leadership is transferred, the
leader is stopped, and the databases must have every acknowledged write exactly once.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from typing import Any

from benchmarks.cases import Row, Run, case
from benchmarks.nodes import SETTINGS
from raftlog.runtime import clock
from raftlog.testing.processes import ProcessCluster, leader_of
from tests.torture.writer import Writer

TIMEOUT = 300.0  # seconds
STABILIZATION_PERIOD = 5.0  # seconds of writes with each number of nodes


class Steps:
    """Changes the cluster step by step, and measures the writer meanwhile."""

    def __init__(self, cluster: ProcessCluster, tell: Callable[[str], None]) -> None:
        self.cluster = cluster
        self.a = cluster["a"]
        self.tell = tell
        self.rows: list[Row] = []
        cluster.start()
        cluster.wait_for_leader(TIMEOUT)
        self.a.manage("migrate", "--run-syncdb", "--verbosity=0")
        self.writer = Writer(self.a.client())
        self.writer.start()
        self.stabilize("1 node")

    def start(self, *names: str) -> None:
        """Start new nodes, one after the other, since each start takes a whole core. They wait for `raft add`."""
        self.writer.step = f"starting {', '.join(names)}"
        for name in names:
            self.cluster.new_node(name).start()
            self.cluster.wait_for(lambda found, name=name: found[name] is not None, TIMEOUT, f"{name} is up")

    def raft(self, *arguments: str) -> None:
        words = [word for word in arguments if "://" not in word]
        self.measure(f"raft {' '.join(words)}", lambda: self.a.manage("raft", *arguments, timeout=TIMEOUT))

    def measure(self, name: str, do: Callable[[], Any]) -> None:
        self.writer.step = name
        began = clock.monotonic()
        do()
        took = clock.monotonic() - began
        seen = len(self.writer.acknowledged)
        self.cluster.wait_for(lambda found: len(self.writer.acknowledged) > seen, TIMEOUT, "writes continue")
        gap = round(1000 * self.writer.gaps[name], 1)
        self.rows.append(Row("membership", name, "raftlog", {}, "ms", [gap], note=f"longest gap; it took {took:.1f} s"))
        self.tell(f"{name}: {took:.1f} s, longest gap {gap:.0f} ms")

    def stabilize(self, name: str) -> None:
        """Measure the writes without a change, for comparison."""
        before = len(self.writer.acknowledged)
        self.measure(f"{name}, nothing changes", lambda: clock.sleep(STABILIZATION_PERIOD))
        rate = (len(self.writer.acknowledged) - before) / STABILIZATION_PERIOD
        self.rows.append(Row("membership", f"writes with {name}", "raftlog", {}, "per second", [rate]))

    def stop_nodes(self, *names: str) -> None:
        self.raft("remove", *names, "--noinput")
        for name in names:
            node = self.cluster.nodes.pop(name)
            node.wait(TIMEOUT)
            node.close()

    def end(self) -> None:
        """Stop the leader, then compare."""
        self.measure("the leader is stopped (SIGTERM)", self._stop_leader)
        self.writer.stop()
        self.cluster.wait_all_applied(TIMEOUT)
        self.writer.check(node.database for node in self.cluster.running)

    def _stop_leader(self) -> None:
        leader = leader_of(self.cluster.statuses())
        self.cluster[str(leader)].stop()


@case(
    "membership",
    "from one node to three, seven, five and three while a writer writes: the longest gap of each step",
    seconds=150,
    quick_seconds=150,
    by_default=False,
)
def membership(run: Run) -> Iterator[Row]:
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", SETTINGS)
    with ProcessCluster(1, run.directory, settings_module=SETTINGS) as cluster:
        steps = Steps(cluster, run.tell)
        for names in ("bc", "defg"):
            steps.start(*names)
            addresses = [word for name in names for word in (name, cluster[name].address)]
            steps.raft("add", *addresses)
            steps.stabilize(f"{len(cluster)} nodes")
        steps.stop_nodes("f", "g")
        steps.stabilize("5 nodes")
        steps.raft("transfer", "b")
        steps.stop_nodes("b", "e")
        steps.stabilize("3 nodes")
        steps.raft("transfer", "c")
        steps.end()
    yield from steps.rows
    writer = steps.writer
    note = f"{len(writer.refused)} refused, {len(writer.unknown)} of unknown outcome, none lost, none applied twice"
    yield Row("membership", "writes", "raftlog", {}, "in all", [len(writer.acknowledged)], note=note)
