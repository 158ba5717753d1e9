"""Does any process use more and more? `--only soak --minutes 30` runs three nodes under a steady load.

On each host an application process writes and reads (soak_client.py). Its pace leaves the machine idle half of the
time, and the tables keep their size. Every few minutes a follower is killed and started again. In the first half of the
run it is always the same follower, in the second half the other. So each has one life that is half as long as the run.

A node remembers recent entries and their results. A long run fills that memory first, because it would look like
growth. usage.py has the rule by which the samples are judged.
"""

from __future__ import annotations

import collections
import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO, Any

from benchmarks.cases import Row, Run, case
from benchmarks.loops import closed_loop
from benchmarks.nodes import COMPACTS_OFTEN, started
from benchmarks.systems.raftlog import CommandTarget
from benchmarks.usage import ALLOWED, Samples
from raftlog.runtime import clock
from raftlog.testing.processes import NodeProcess, ProcessCluster, leader_of

SAMPLE_EVERY = 5.0  # seconds
KILL_EVERY = 180.0  # seconds
DOWN_FOR = 5.0  # seconds
FILLED = 250_000  # entries before the samples begin: more than a node remembers, in bytes or in number
FILL_SECONDS = 180.0  # at most, of writing them
FILLS_FROM = 10.0  # minutes of a run
MARGIN = 30.0  # seconds around the middle of the run without a kill, so that lives last a little more than half of it


class App:
    """An application process on the host of `node`."""

    def __init__(self, node: NodeProcess, directory: Path) -> None:
        self.name = f"application on {node.node_id}"
        self.errors = directory / f"application-{node.node_id}.log"
        self._output: IO[bytes] = self.errors.open("wb")
        self.process = subprocess.Popen(
            [sys.executable, "-m", "benchmarks.soak_client", node.node_id],
            env=node.environment,
            stdout=subprocess.PIPE,
            stderr=self._output,
        )

    def refuse_dead(self) -> None:
        """Raises RuntimeError where it has ended: its share of the load is missing."""
        if self.process.poll() is not None:
            raise RuntimeError(f"{self.name} ended:\n{self.errors.read_text()[-2000:]}")

    def stop(self) -> dict[str, Any]:
        """End the process, and return its counts. Raises RuntimeError if it has ended by itself."""
        self.refuse_dead()
        self.process.terminate()
        output, _ = self.process.communicate(timeout=120)
        found: dict[str, Any] = json.loads(output)
        return found

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        self._output.close()


def victim_at(moment: float, seconds: float, followers: Sequence[str]) -> str | None:
    """Which of two followers is to be killed `moment` seconds into a run of `seconds`; None near its middle."""
    if moment < seconds / 2 - MARGIN:
        return followers[0]
    return followers[1] if moment > seconds / 2 + MARGIN else None


class Soak:
    """A cluster, its load and the samples of both, over `seconds`."""

    def __init__(self, cluster: ProcessCluster, apps: list[App], run: Run) -> None:
        self.cluster = cluster
        self.apps = apps
        self.run = run
        self.seconds = 60 * run.minutes
        self.samples = Samples()
        leader = cluster.wait_for_leader(60)
        self.followers = [name for name in cluster.nodes if name != leader]
        self.kills: collections.Counter[str] = collections.Counter()

    def keep_going(self) -> None:
        began = clock.monotonic()
        next_sample, next_kill, starts_at = 0.0, KILL_EVERY, 0.0
        killed: str | None = None
        while (moment := clock.monotonic() - began) < self.seconds:
            if moment >= next_sample:
                self._sample(moment)
                next_sample += SAMPLE_EVERY
            if moment >= next_kill:
                killed = self._kill(victim_at(moment, self.seconds, self.followers))
                next_kill, starts_at = next_kill + KILL_EVERY, moment + DOWN_FOR
            if killed and moment >= starts_at:
                self.cluster[killed].start()
                killed = None
            clock.sleep(0.1)
        if killed:
            self.cluster[killed].start()

    def _kill(self, name: str | None) -> str | None:
        """Its name where it was; the leader is spared."""
        if name is None or leader_of(self.cluster.statuses()) == name:
            return None
        self.cluster[name].kill()
        self.kills[name] += 1
        return name

    def _sample(self, moment: float) -> None:
        self.cluster.refuse_dead()
        for node in self.cluster:
            self.samples.take(moment, f"node {node.node_id}", node.pid if node.is_running else None, node.directory)
        for app in self.apps:
            app.refuse_dead()
            self.samples.take(moment, app.name, app.process.pid)
        memory = [
            f"{process} {lives[-1][-1][1]:.1f}"
            for (process, measure), lives in self.samples.lives.items()
            if measure == "resident memory"
        ]
        self.run.note(f"{moment / 60:.2f} min, MiB resident: {', '.join(memory)}")

    def rows(self) -> Iterator[Row]:
        """A trend for each process and measure."""
        for (process, measure), trend in self.samples.trends(self.seconds).items():
            name, unit, params = f"{measure}, slope", f"{ALLOWED[measure][0]} an hour", {"process": process}
            if trend.slope is None:
                yield Row("soak", name, "raftlog", params, unit, [], note=f"{trend.word}: {trend.why}")
            else:
                note = f"{trend.word}: {trend.allowed:g} per hour is the limit for the second half of its life"
                yield Row("soak", name, "raftlog", params, unit, [round(trend.slope, 2)], note=note)


def fill(cluster: ProcessCluster, run: Run) -> None:
    """Commands of a row each, from many threads, by the node that leads."""
    began = clock.monotonic()
    leader = cluster[cluster.wait_for_leader(60)]
    while (last := cluster.wait_all_applied(120)) < FILLED and clock.monotonic() - began < FILL_SECONDS:
        run.note(f"{last:,} entries, of {FILLED:,} before it begins")
        closed_loop(CommandTarget(leader.environment), 64, 15.0)


@case(
    "soak",
    "resource usage of each process under a steady load, and whether it grows",
    seconds=1800,
    quick_seconds=120,
    by_default=False,
)
def soak(run: Run) -> Iterator[Row]:
    with started(run.directory, machine="database", **COMPACTS_OFTEN) as cluster:
        apps: list[App] = []
        try:
            if run.minutes >= FILLS_FROM:
                fill(cluster, run)
            apps += [App(node, run.directory) for node in cluster]
            found = Soak(cluster, apps, run)
            found.keep_going()
            counts = collections.Counter[str]()
            for app in apps:
                said = app.stop()
                counts.update(said["done"])
                counts.update({f"failed: {kind}": count for kind, count in said["failed"].items()})
        finally:
            for app in apps:
                app.close()
        cluster.wait_all_applied(120)
    yield from found.rows()
    note = ", ".join(f"{name} killed {count} times" for name, count in found.kills.items())
    for what, count in counts.items():
        yield Row("soak", what, "raftlog", {}, "in all", [float(count)], note=note)
