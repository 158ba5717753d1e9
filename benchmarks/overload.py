"""Offer a cluster of three several times the calls that it can run, while each host holds a lock with `ttl=5`.

The capacity is the rate of 63 callers that wait for their results. The command `buy` is README's, so callers and nodes
compete for this machine's cores, and `buy_slowly` sleeps for 20 ms first. All systems stay up and take turns,
and the figures are medians. Append @COMMIT to a system for another build. Requires Linux and a C compiler.
"""

import contextlib
import itertools
import json
import time
from collections import Counter, defaultdict
from statistics import median

from benchmarks.commands.__main__ import Shop
from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell
from benchmarks.turns import shuffled
from benchmarks.whole_site.systems import HOSTS, started_systems

SETTINGS = "benchmarks.commands.shop.locks_settings"
FAILURES = ("Locks lost", "Refused 2 s later")
CAPACITY_SECONDS = 6.0
RECOVERY = 5.0  # seconds after the load at which latency is measured again


def rate_of(shop: Shop, command: str, callers: int, seconds: float, warm_up: float = 0.0) -> float:
    """Return the calls per second, with this many callers on each host."""
    begin = time.monotonic() + warm_up
    counts: list[list[float]] = shop.ask_all("call", callers, 100, begin, begin + seconds, command)
    return sum(counted for _, counted in counts) / seconds


def measure(shop: Shop, command: str, factor: float, seconds: float) -> dict[str, float]:
    capacity = rate_of(shop, command, 21, CAPACITY_SECONDS, warm_up=1.0)
    before = rate_of(shop, command, 1, 2.0)
    stops_at = time.monotonic() + seconds
    ends: Counter[str] = Counter()
    for of_host in shop.ask_all("offer", command, factor * capacity / len(HOSTS), seconds):
        ends.update(of_host)
    drained_after = time.monotonic() - stops_at
    time.sleep(max(RECOVERY - drained_after, 0))
    return {
        "Capacity, calls/s": capacity,
        "Offered, ratio": ends["offered"] / seconds / capacity,
        "Completed, ratio": ends["completed"] / seconds / capacity,
        "Overloaded, %": 100 * ends["Overloaded"] / ends["offered"],
        "OutcomeUnknown, %": 100 * ends["OutcomeUnknown"] / ends["offered"],
        "Locks lost": ends["LockLost"],
        "Refused 2 s later": ends["refused afterwards"],
        "Queue empty after, s": drained_after,
        "Latency afterwards, ratio": before / rate_of(shop, command, 1, 2.0),
    }


def summary_of(turns: list[dict[str, float]]) -> dict[str, float]:
    """Return the medians, but the sums of what must never happen."""
    return {name: (sum if name in FAILURES else median)([turn[name] for turn in turns]) for name in turns[0]}


def main() -> None:
    parser = parser_for(__doc__)
    add = parser.add_argument
    add("--systems", type=comma_separated(str), default="raftlog-sqlite,raftlog-pg", help="default: %(default)s")
    add("--commands", type=comma_separated(str), default="buy,buy_slowly", help="default: %(default)s")
    add("--factor", type=float, default=5, help="the load as a multiple of the capacity (default: %(default)s)")
    add("--seconds", type=float, default=60, help="of the load (default: %(default)s)")
    add("--rounds", type=int, default=1, help="default: %(default)s")
    add("--json", action="store_true", help="print the result as a JSON object")
    options = parser.parse_args()
    tell(describe_machine())
    turns: defaultdict[str, list[dict[str, float]]] = defaultdict(list)
    with contextlib.ExitStack() as stack:
        shops = {name: Shop(system) for name, system in started_systems(options.systems, SETTINGS, stack).items()}
        for command, _ in itertools.product(options.commands, range(options.rounds)):
            for name in shuffled(shops):
                turn = measure(shops[name], command, options.factor, options.seconds)
                turns[f"{name}, {command}"].append(turn)
                tell(f"{name}, {command}: {turn['Completed, ratio']:.2f} of {turn['Capacity, calls/s']:.0f} calls/s")
    results = {title: summary_of(turns[title]) for title in sorted(turns)}
    if options.json:
        print(json.dumps(results))
    else:
        rows = [[title, *(f"{figure:.2f}" for figure in figures.values())] for title, figures in results.items()]
        print_table(["System", *next(iter(results.values()))], rows)


if __name__ == "__main__":
    main()
