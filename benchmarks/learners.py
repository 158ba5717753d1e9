"""Measure how quickly a temporary learner starts, and what temporary learners cost the voters. Requires Linux.

A start lasts until the node passes its readiness probe, and takes turns with the restart of a voter. For the leader's
CPU time, one cluster for each number of learners stays up, and they take turns. Writes and reads come one at a time, so
none share a message. The reads come from the learners or, if there are none, from a follower that ignores its lease.
"""

import itertools
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.nodes import TIMEOUT, started
from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell
from benchmarks.processes import cpu_seconds
from benchmarks.turns import ratio_of, shuffled, summarize
from raftlog.exceptions import RaftlogError
from raftlog.operations.status.requests import GetNotReadyReasons
from raftlog.raft.server.threads import in_background
from raftlog.raft.transport.client_requests import GetReadIndex
from raftlog.testing.processes import NodeProcess, ProcessCluster

ROWS_PER_MEGABYTE = 4_700
FILL = """
import os
from benchmarks.site.models import Row
Row.objects.bulk_create(Row(value=os.urandom(100).hex()) for _ in range({rows}))
"""
# An application that saves a row for each line of its input.
WRITER = """
import sys, django
django.setup()
from benchmarks.site.models import Item
for _ in sys.stdin:
    print(Item.objects.create(name="x").pk, flush=True)
"""
WRITE_INTERVAL = 0.02  # seconds between the writes beside a join


class LeaderCost(NamedTuple):
    """Milliseconds of the leader's CPU time. Those of a write and a read exclude the idle time's."""

    idle_second: float
    write: float
    read: float


@contextmanager
def writer_on(host: NodeProcess) -> Iterator[Callable[[], object]]:
    """Yield a function that saves one row."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen([sys.executable, "-c", WRITER], env=host.environment, **pipes) as process:

        def write() -> int:
            process.stdin.write(b"\n")
            return int(process.stdout.readline())

        write()
        yield write


def wait_until_ready(node: NodeProcess) -> None:
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with suppress(RaftlogError):
            if not node.client().send(GetNotReadyReasons()):
                return
        time.sleep(0.05)
    raise TimeoutError(f"{node.node_id} is not ready after {TIMEOUT:g} s:\n{node.output()}")


def seconds_to_start(node: NodeProcess) -> float:
    node.close()  # the old connection would wait before it tried again
    began = time.monotonic()
    node.start()
    wait_until_ready(node)
    return time.monotonic() - began


def longest_write(write: Callable[[], object], during: Callable[[], object]) -> float:
    """Return the milliseconds of the longest write while `during` runs."""
    work, longest = in_background("work", during), 0.0
    while not work.done():
        began = time.monotonic()
        write()
        longest = max(longest, time.monotonic() - began)
        time.sleep(WRITE_INTERVAL)
    work.result()
    return 1000 * longest


def a_follower(cluster: ProcessCluster) -> NodeProcess:
    return cluster["b" if cluster.wait_for_leader(TIMEOUT) == "a" else "a"]


def measure_starts(cluster: ProcessCluster, rounds: int) -> dict[str, list[float]]:
    names = (f"learner-{number}" for number in itertools.count())

    @contextmanager
    def new_learner() -> Iterator[NodeProcess]:
        cluster["a"].manage("raft", "transfer")  # so that the learner cannot share the previous one's snapshot
        learner = cluster.new_temporary_learner(next(names))
        yield learner
        learner.stop()

    def restart() -> float:
        voter = a_follower(cluster)
        voter.stop()
        return seconds_to_start(voter)

    def join() -> float:
        with new_learner() as learner:
            return seconds_to_start(learner)

    def write_beside_join() -> float:
        with new_learner() as learner:
            write()
            learner.start()
            return longest_write(write, lambda: wait_until_ready(learner))

    steps = {
        "Restart of a voter, s": restart,
        "Start of a learner, s": join,
        "Longest write beside a join, ms": write_beside_join,
        "Longest write in 3 s otherwise, ms": lambda: longest_write(write, lambda: time.sleep(3)),
    }
    figures: dict[str, list[float]] = {title: [] for title in steps}
    with writer_on(cluster["c"]) as write:
        for _ in range(rounds):
            for title in shuffled(steps):
                figures[title].append(steps[title]())
                tell(f"{title}: {figures[title][-1]:.2f}")
    return figures


def leader_cost(cluster: ProcessCluster, write: Callable[[], object], seconds: float) -> LeaderCost:
    leader = cluster[cluster.wait_for_leader(TIMEOUT)]
    readers = itertools.cycle([node for node in cluster if node.run_arguments] or [a_follower(cluster)])

    def cost_of(action: Callable[[], object], idle: float = 0.0) -> float:
        began, used, count = time.monotonic(), cpu_seconds(leader.pid), 0
        while (elapsed := time.monotonic() - began) < seconds:
            action()
            count += 1
        return (1000 * (cpu_seconds(leader.pid) - used) - idle * elapsed) / count

    def read() -> None:
        if reason := next(readers).client().send(GetReadIndex()).reason:
            raise RaftlogError(reason)

    idle = cost_of(lambda: time.sleep(1))
    return LeaderCost(idle, cost_of(write, idle), cost_of(read, idle))


def measure_costs(directory: Path, counts: list[int], rounds: int, seconds: float) -> dict[str, list[LeaderCost]]:
    with ExitStack() as stack:
        systems = {}
        for count in counts:
            tell(f"starting a cluster with {count} learners")
            cluster = stack.enter_context(started(directory / str(count), machine="database"))
            for number in range(count):
                seconds_to_start(cluster.new_temporary_learner(f"learner-{number}"))
            systems[str(count)] = cluster, stack.enter_context(writer_on(a_follower(cluster)))
        turns: dict[str, list[LeaderCost]] = {name: [] for name in systems}
        for number in range(rounds):
            tell(f"round {number + 1} of {rounds}")
            for name in shuffled(systems):
                turns[name].append(leader_cost(*systems[name], seconds))
    return turns


def main() -> None:
    parser = parser_for(__doc__)
    add = parser.add_argument
    add("--megabytes", type=float, default=10, help="of the rows in the database (default: %(default)s)")
    add("--learners", type=comma_separated(int), default="0,2,6", help="default: %(default)s")
    add("--rounds", type=int, default=5, help="of which the medians are reported (default: %(default)s)")
    add("--seconds", type=float, default=1.5, help="of each measurement of CPU time (default: %(default)s)")
    add("--json", action="store_true", help="print the result as a JSON object")
    options = parser.parse_args()
    tell(describe_machine())
    with tempfile.TemporaryDirectory() as directory:
        with started(Path(directory, "starts"), machine="database") as cluster:
            cluster["a"].manage("shell", "-c", FILL.format(rows=round(options.megabytes * ROWS_PER_MEGABYTE)))
            cluster.wait_all_applied(TIMEOUT)
            starts = measure_starts(cluster, options.rounds)
        costs = summarize(measure_costs(Path(directory), options.learners, options.rounds, options.seconds))
    if options.json:
        print(json.dumps({"starts": starts, "leader": costs}))
        return
    rows = [[title, f"{median(values):.2f}", f"{max(values):.2f}"] for title, values in starts.items()]
    print_table(["Step", "Median", "Maximum"], rows)
    ratio = ratio_of(starts["Start of a learner, s"], starts["Restart of a voter, s"])
    print(f"\nA learner's start takes {ratio} times as long as a voter's restart.")
    rows = [[name, *(f"{cost[field]:.2f}" for field in LeaderCost._fields)] for name, cost in costs.items()]
    print_table(["Learners", "Leader's CPU, ms: idle second", "Write", "Read"], rows)


if __name__ == "__main__":
    main()
