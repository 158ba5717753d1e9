"""A short benchmark for CI: did a ratio to the floor of the same run collapse?

    python -m benchmarks.guard [--record]

The ratios use CPU time and the fastest tenth of the puts, because other work on the machine disturbs them least. The
best of several tries counts. The command fails if a ratio is less than half of the one in `guard.json`. --record writes
the ratios of this run there.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median

from rich.console import Console
from rich.table import Table

from benchmarks.load import (
    consumer_round_trip,
    one_by_one,
    run_blocking,
    run_pipelined,
    sync_of_a_small_append,
)
from benchmarks.nodes import node_cpu, started
from raftlog.raft.server.ports import Proposer

RECORDED = Path(__file__).with_name("guard.json")
COLLAPSED = 0.5  # of the recorded ratio
TRIES = 5
RUNS = 3  # at most: a real collapse shows in every run, whereas a disturbance passes
SECONDS = 0.5  # of one measurement
VALUE_BYTES = 100
SPINS = 20_000  # of the loop that stands for the speed of this interpreter on this machine
LOOPS = 101  # timings of that loop in each try
SPIN = "print(flush=True)\nwhile True: pass"

# Name -> what the ratio says. All are better the higher they are.
RATIOS = {
    "latency": "one message and one sync, over a single client's 10th-percentile put latency",
    "clients": "1,000 iterations of a Python loop, over the CPU time of all processes for a put of 16 clients",
    "pipelined": "1,000 iterations of a Python loop, over the CPU time of all processes for a pipelined put",
}


# Name -> (what is above, what is below) of each try.
Parts = dict[str, list[tuple[float, float]]]


def measure(directory: Path) -> Parts:
    """Return the numerator and the denominator of each ratio in each try. This takes about 20 s on two idle cores."""
    found: Parts = defaultdict(list)
    with started(directory / "nodes") as cluster:
        proposer = cluster[cluster.wait_for_leader(60)].client()

        def cpu() -> float:
            return sum(node_cpu(cluster).values()) + time.process_time()

        for _ in range(TRIES):
            for name, above, below in one_try(proposer, directory, cpu):
                found[name].append((above, below))
    # The loop is short enough to fall into a moment in which the processor is much faster than during any load.
    for name in ("clients", "pipelined"):
        typical = median(above for above, _ in found[name])
        found[name] = [(typical, below) for _, below in found[name]]
    return dict(found)


def one_try(proposer: Proposer, directory: Path, cpu: Callable[[], float]) -> Iterator[tuple[str, float, float]]:
    """Measure each ratio once, and yield its name, the machine's baseline time and raftlog's time.

    The clients are threads of this process. `cpu` returns the CPU seconds that all processes have used.
    """
    one = run_blocking([one_by_one(proposer, VALUE_BYTES)], SECONDS)
    yield "latency", floor_seconds(directory), sorted(one.latencies)[len(one.latencies) // 10]
    thousand_iterations = 1000 * iteration_seconds()
    before = cpu()
    many = run_blocking([one_by_one(proposer, VALUE_BYTES) for _ in range(16)], SECONDS)
    between = cpu()
    stream = run_pipelined(proposer, SECONDS, VALUE_BYTES)
    after = cpu()
    yield "clients", thousand_iterations, (between - before) / many.count
    yield "pipelined", thousand_iterations, (after - between) / stream.count


def floor_seconds(directory: Path) -> float:
    return consumer_round_trip(SECONDS / 4) + sync_of_a_small_append(directory, SECONDS / 4)


def iteration_seconds() -> float:
    """Return the CPU time of one iteration of a loop while a second core is busy, as it is during the measured load.

    Two virtual cores may share a physical one. The loop alone would then sometimes run twice as fast as any load can.
    """
    taken = []
    with subprocess.Popen([sys.executable, "-I", "-S", "-c", SPIN], stdout=subprocess.PIPE) as neighbor:
        try:
            assert neighbor.stdout is not None
            neighbor.stdout.readline()
            for _ in range(LOOPS):
                began = time.thread_time()
                table = {}
                for number in range(SPINS):
                    table[number & 255] = number.to_bytes(8, "big")
                taken.append(time.thread_time() - began)
        finally:
            neighbor.kill()
    return median(taken) / SPINS


def best(tries: Sequence[tuple[float, float]]) -> float:
    """Return the smallest numerator of any try, divided by the smallest denominator of any try.

    Other work only makes a measurement longer, so the shortest one is the most exact. The best ratio of one try would
    be wrong: it could come from a try whose floor was disturbed.
    """
    return min(above for above, _ in tries) / min(below for _, below in tries)


def collapsed(found: Parts, recorded: Mapping[str, float]) -> list[str]:
    """Return the names of the ratios that have fallen below COLLAPSED times their recorded value.

    Raises KeyError if one was not measured.
    """
    return [name for name, before in recorded.items() if best(found[name]) < COLLAPSED * before]


def show(found: Parts, recorded: Mapping[str, float], console: Console) -> None:
    table = Table("ratio", "tries", "best", "recorded", "best / recorded", "", box=None, pad_edge=False)
    fallen = collapsed(found, recorded)
    for name, before in recorded.items():
        now = best(found[name])
        tries = " ".join(f"{above / below:.3g}" for above, below in found[name])
        status = "COLLAPSED" if name in fallen else "ok"
        table.add_row(f"{name}: {RATIOS[name]}", tries, f"{now:.3g}", f"{before:.3g}", f"{now / before:.2f}", status)
    console.print(table)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--record", action="store_true", help="write the ratios of this run into guard.json")
    options = parser.parse_args()
    began = time.monotonic()
    recorded = json.loads(RECORDED.read_text())
    for _ in range(RUNS):
        with tempfile.TemporaryDirectory(prefix="raftlog-guard-") as directory:
            found = measure(Path(directory))
        if options.record or not collapsed(found, recorded):
            break
    if options.record:
        recorded = {name: float(f"{best(found[name]):.3g}") for name in RATIOS}
        RECORDED.write_text(json.dumps(recorded, indent=1) + "\n")
    console = Console()
    if not console.is_terminal:
        console.width = 160
    show(found, recorded, console)
    fallen = collapsed(found, recorded)
    words = (
        f"{', '.join(fallen)}: less than {COLLAPSED:g} of what guard.json has" if fallen else "no ratio has collapsed"
    )
    console.print(f"{words}; {time.monotonic() - began:.0f} s, load {os.getloadavg()[0]:.1f}", highlight=False)
    return 1 if fallen else 0


if __name__ == "__main__":
    sys.exit(main())
