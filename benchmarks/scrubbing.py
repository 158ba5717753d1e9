"""Does the scrubber slow the writes? Puts of 16 clients while every node reads its log again, over those without.

Each node runs this module in place of `django`, and begins or ends its passes at a signal. A pass follows the other, at
the default rate. The two measurements of a pair follow each other, every other pair the other way round.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator
from typing import Any, Final

from benchmarks.cases import Gathered, Row, Run, case
from benchmarks.commit import limit
from benchmarks.loops import closed_loop
from benchmarks.nodes import started
from benchmarks.slow import order, over, settle
from benchmarks.systems.raftlog import LOG
from raftlog.testing.processes import ProcessCluster

CASE: Final = "scrubber"
CLIENTS: Final = 16
PAIRS: Final = 7
QUICK_PAIRS: Final = 3
FILL: Final = 2.0  # seconds of writes before the first pair, so that there is something to read
TIMEOUT: Final = 60.0  # seconds


@case(
    CASE,
    "puts while the scrubbers of all nodes read, relative to those without, interleaved",
    seconds=60,
    quick_seconds=12,
)
def scrubber(run: Run) -> Iterator[Row]:
    gathered = Gathered(CASE)
    command = (sys.executable, "-m", "benchmarks.scrubbing")
    with started(run.directory, command=command) as cluster:
        leader = cluster.wait_for_leader(TIMEOUT)
        target = LOG.target(cluster[leader])
        closed_loop(target, CLIENTS, FILL)
        rates: list[dict[bool, float]] = []
        for pair in range(QUICK_PAIRS if run.quick else PAIRS):
            rates.append({})
            for is_read in order(pair):
                words = "during a pass" if is_read else "without one"
                run.note(f"{words}, pair {pair + 1}")
                if is_read:
                    toggle(cluster)
                measured = closed_loop(target, CLIENTS, run.seconds)
                if is_read:
                    toggle(cluster)
                rates[-1][is_read] = measured.per_second
                gathered.add(f"put, {words}", LOG.name, {}, "per second", measured.per_second, note=limit(measured))
                settle(cluster, leader)
    for share in over(rates):
        gathered.add("during a pass, over without one", LOG.name, {}, "×", share, note=f"of {len(rates)} pairs")
    yield from gathered.rows()


def toggle(cluster: ProcessCluster) -> None:
    """Begin passes on every node, or end them."""
    for node in cluster:
        if node.pid is not None:
            os.kill(node.pid, signal.SIGUSR1)


# In a node's process


def main() -> None:
    """A management command whose node scrubs only between one SIGUSR1 and the next."""
    import django
    from django.core.management import execute_from_command_line

    django.setup()
    from raftlog.node import node
    from raftlog.runtime.scrubber import Scrubber

    arguments: list[Any] = []
    running: list[Scrubber] = []

    def waiting(*given: Any) -> Scrubber:
        arguments[:] = given
        return Scrubber(*given)  # its first pass is a minute away; the node ends it

    def on_signal(number: int, frame: object) -> None:
        if running:
            running.pop().ask_to_stop()
        else:
            running.append(Scrubber(*arguments, first_delay=0.0, pass_interval=0.0))
            running[0].start()

    vars(node)["Scrubber"] = waiting
    signal.signal(signal.SIGUSR1, on_signal)
    execute_from_command_line(sys.argv)


if __name__ == "__main__":
    main()
