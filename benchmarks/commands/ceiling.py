"""Compute how many orders a second three hosts could place, from the CPU time of each process for one order.

A Python process can use one core, whereas a PostgreSQL server and the callers can use all cores of their hosts. The
limit counts only CPU time, and leaves out disks, locks and round trips.
"""

import contextlib
import signal
import sys
import time
from collections.abc import Sequence
from statistics import median
from typing import Final

from benchmarks.commands.__main__ import SETTINGS, Shop
from benchmarks.output import comma_separated, describe_machine, parser_for, print_table
from benchmarks.processes import cpu_seconds, family_cpu_seconds
from benchmarks.turns import shuffled
from benchmarks.whole_site.systems import HOSTS, started_systems

COMMANDS: Final = "buy,buy_with_update,buy_with_sql"
# On each host. Commands share their commits only if many arrive together, whereas PostgreSQL has a process for each.
CALLERS: Final = {"raftlog-sqlite": 21, "postgresql": 2}

type Costs = dict[str, float]  # CPU time by process, such as "worker-a"


def cpu_by_process(shop: Shop) -> Costs:
    used = {}
    for name, process in shop.system.processes.running.items():
        if name.startswith("node-"):
            used[name] = cpu_seconds(process.pid)
            used[name.replace("node-", "worker-")] = family_cpu_seconds(process.pid) - used[name]
        elif name.startswith(("app-", "postgres-")):
            used[name] = family_cpu_seconds(process.pid)
    return used


def measure(shop: Shop, callers: int, command: str, seconds: float) -> Costs:
    """Return the milliseconds that each process has used for one order."""
    before = cpu_by_process(shop)
    orders = sum(total for total, _ in shop.ask_all("call", callers, 100, 0, time.monotonic() + seconds, command, 1))
    return {name: 1000 * (used - before[name]) / orders for name, used in cpu_by_process(shop).items()}


def ceiling(costs: Costs, cores: int) -> float:
    """Return the orders a second at which the first process, or the leader's host, or all cores would be busy."""
    of_leader = sum(cost for name, cost in costs.items() if name.endswith("-a") and not name.startswith("app-"))
    on_one_core = [cost for name, cost in costs.items() if name.startswith(("node-", "worker-"))]
    return 1000 / max([*on_one_core, of_leader / cores, sum(costs.values()) / (len(HOSTS) * cores)])


def summary(costs: Costs, cores: int) -> list[str]:
    callers = sum(costs[f"app-{host}"] for host in HOSTS)
    leader, follower = (costs.get(f"node-{host}") or costs[f"postgres-{host}"] for host in "ab")
    worker = f"{costs['worker-a']:.2f}" if "worker-a" in costs else ""
    return [f"{callers:.2f}", f"{leader:.2f}", worker, f"{follower:.2f}", f"{ceiling(costs, cores):,.0f}"]


def main(arguments: Sequence[str] | None = None) -> None:
    parser = parser_for(__doc__)
    add = parser.add_argument
    add("--systems", type=comma_separated(str), default=",".join(CALLERS), help="default: %(default)s")
    add("--commands", type=comma_separated(str), default=COMMANDS, help="default: %(default)s")
    add("--cores", type=int, default=8, help="of each host (default: 8)")
    add("--rounds", type=int, default=3, help="default: 3")
    add("--seconds", type=float, default=2.0, help="of each turn (default: 2)")
    options = parser.parse_args(arguments)
    print(describe_machine(), flush=True)
    with contextlib.ExitStack() as stack:
        shops = {name: Shop(each) for name, each in started_systems(options.systems, SETTINGS, stack).items()}
        turns: dict[tuple[str, str], list[Costs]] = {
            (name, command): [] for name in shops for command in options.commands
        }
        for _ in range(options.rounds + 1):
            for name, command in shuffled(turns):
                callers = CALLERS.get(name, CALLERS["raftlog-sqlite"])
                turns[name, command].append(measure(shops[name], callers, command, options.seconds))
    rows = []
    for names, (_warm_up, *measured) in turns.items():
        costs = {process: median(turn[process] for turn in measured) for process in measured[0]}
        rows.append([*names, *summary(costs, options.cores)])
    print_table(["System", "Command", "Callers, CPU ms", "Leader", "Worker", "Follower", "Orders/s at most"], rows)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the temporary directory is removed
    main()
