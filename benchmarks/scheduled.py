"""Measure how punctual scheduled calls are on an idle cluster, and what many waiting calls cost other commands.

Two clusters of each system stay up and take turns, and one of them has the waiting calls. Requires Linux and a C
compiler.
"""

import contextlib
import itertools
import time
from statistics import median, quantiles

from benchmarks.commands.__main__ import SETTINGS, Shop
from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell
from benchmarks.processes import family_cpu_seconds
from benchmarks.turns import ratio_of, shuffled
from benchmarks.whole_site.systems import started_systems

LOADS = ("1", "64")
TURN = 1.2  # seconds
SETTLE_TIMEOUT = 60.0  # seconds
IDLE_CORES = 0.15  # of all three hosts together


def wait_until_idle(shop: Shop) -> None:
    """Wait until the system's processes use little CPU time, or for SETTLE_TIMEOUT."""
    pids = [process.pid for process in shop.system.processes.running.values()]
    deadline = time.monotonic() + SETTLE_TIMEOUT
    while time.monotonic() < deadline:
        before = sum(map(family_cpu_seconds, pids))
        time.sleep(5)
        cores = (sum(map(family_cpu_seconds, pids)) - before) / 5
        if cores < IDLE_CORES:
            return
    tell(f"the system still uses {cores:.2f} cores")


def measure(name: str, waiting: int, calls: int, rounds: int) -> list[str]:
    """Return the table's row for one system."""
    with contextlib.ExitStack() as stack:
        empty, full = (Shop(started_systems([name], SETTINGS, stack)[name]) for _ in range(2))
        tell(f"{name}: scheduling {waiting:,} calls")
        full.ask("a", "schedule_for_next_year", waiting)
        full.system.analyze()
        tell(f"{name}: waiting for the scans and the vacuum that follow a bulk insert")
        wait_until_idle(full)
        ratios = []
        for load in LOADS:
            tell(f"{name}: {load} callers")
            shops = {"empty": empty, "full": full}
            rates: dict[str, list[float]] = {which: [] for which in shops}
            for which in itertools.chain.from_iterable(shuffled(shops) for _ in range(rounds)):
                rates[which].append(shops[which].measure(load, TURN).rate)
            ratios.append(str(ratio_of(rates["full"], rates["empty"])))
        tell(f"{name}: timing {calls} calls")
        delays = [1000 * seconds for seconds in full.ask("b", "delays_of_scheduled_calls", calls)]
    figures = [min(delays), median(delays), quantiles(delays, n=100, method="inclusive")[-1], max(delays)]
    return [name, *(f"{figure:.1f}" for figure in figures), *ratios]


def main() -> None:
    parser = parser_for(__doc__)
    add = parser.add_argument
    add("--systems", type=comma_separated(str), default="raftlog-sqlite,raftlog-pg", help="default: %(default)s")
    add("--waiting", type=int, default=1_000_000, help="calls that wait (default: %(default)s)")
    add("--calls", type=int, default=200, help="calls that are timed (default: %(default)s)")
    add("--rounds", type=int, default=5, help="default: %(default)s")
    options = parser.parse_args()
    tell(describe_machine())
    rows = [measure(name, options.waiting, options.calls, options.rounds) for name in options.systems]
    rates = [f"Rate of {load} callers, against no waiting calls" for load in LOADS]
    print_table(["System", "Least delay, ms", "Median", "99%", "Most", *rates], rows)


if __name__ == "__main__":
    main()
