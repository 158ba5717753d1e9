"""Measure README's `buy` on three hosts: as a command, and as a transaction on PostgreSQL with two standbys.

All systems stay up and take short turns in a shuffled order, because a machine's speed drifts. The ratios are those of
the first system to each other one, within each round. Requires Linux and a C compiler.

In the loads `list` and `list-follower`, one caller places 200 orders in each call or transaction.

systems:
  raftlog-sqlite, raftlog-pg, postgresql. Append @COMMIT or @DIRECTORY to use another build of raftlog.

examples:
  python -m benchmarks.commands
  python -m benchmarks.commands --systems raftlog-sqlite,raftlog-sqlite@../before --loads 64 --rounds 9 --json
  python -m benchmarks.commands --systems raftlog-sqlite,postgresql --loads list,list-follower --rtt 0,1 --seconds 3
"""

import contextlib
import itertools
import json
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from statistics import mean
from typing import Any, Final, NamedTuple

from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell
from benchmarks.processes import family, family_cpu_seconds, resident_megabytes
from benchmarks.turns import shuffled, summarize
from benchmarks.whole_site.systems import HOSTS, System, started_systems

SYSTEMS: Final = "raftlog-sqlite,raftlog-sqlite@b54a1191,postgresql"  # that commit is release 0.3.0
SETTINGS: Final = "benchmarks.commands.shop.settings"
WARM_UP: Final = 0.4  # seconds before each turn


class Load(NamedTuple):
    callers: tuple[int, int, int]  # on the leader and on each follower
    items: int = 100  # how many different ones they buy
    command: str = "buy"
    list_length: int = 1  # the orders of each call or transaction


LOADS: Final = {
    "1": Load((1, 0, 0)),
    "1-follower": Load((0, 1, 0)),
    "16": Load((6, 5, 5)),
    "64": Load((22, 21, 21)),
    "64-one-item": Load((22, 21, 21), items=1),
    "list": Load((1, 0, 0), command="buy_all", list_length=200),
    "list-follower": Load((0, 1, 0), command="buy_all", list_length=200),
}


class Turn(NamedTuple):
    """Orders per second, and milliseconds of the servers' CPU time for each order, with that of a command worker."""

    rate: float
    leader_cpu: float
    follower_cpu: float


class Shop:
    """A running system, with a client process on each host."""

    def __init__(self, system: System) -> None:
        self.system = system
        command = [sys.executable, "-m", "benchmarks.commands.shop.client"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self._clients = {
            host: system.processes.start(f"app-{host}", command, env=system.environment(host), **pipes)
            for host in HOSTS
        }
        self._orders = 0
        self.ask("a", "fill")
        system.analyze()

    def _send(self, host: str, *request: Any) -> None:
        print(json.dumps(request), file=self._clients[host].stdin, flush=True)

    def _receive(self, host: str) -> Any:
        client = self._clients[host]
        assert client.stdout is not None
        if not (line := client.stdout.readline()):
            client.wait()
            self.system.processes.check()
        return json.loads(line)

    def ask(self, host: str, *request: Any) -> Any:
        """Call a function of shop/client.py on a host."""
        self._send(host, *request)
        return self._receive(host)

    def ask_all(self, *request: Any) -> list[Any]:
        """Call a function on all hosts at once."""
        for host in HOSTS:
            self._send(host, *request)
        return list(map(self._receive, HOSTS))

    def measure(self, load: str, seconds: float) -> Turn:
        counts, items, command, list_length = LOADS[load]
        callers = {host: count for host, count in zip(HOSTS, counts, strict=True) if count}
        begin = time.monotonic() + WARM_UP
        for host, count in callers.items():
            self._send(host, "call", count, items, begin, begin + seconds, command, list_length)
        before, after = self._cpu_at(begin), self._cpu_at(begin + seconds)
        totals, counted = zip(*map(self._receive, callers), strict=True)
        self._orders += sum(totals)
        on_leader, *on_followers = (1000 * (after[host] - before[host]) / sum(counted) for host in HOSTS)
        return Turn(sum(counted) / seconds, on_leader, mean(on_followers))

    def _cpu_at(self, moment: float) -> dict[str, float]:
        time.sleep(max(moment - time.monotonic(), 0))
        servers = {name: each for name, each in self.system.processes.running.items() if not name.startswith("app-")}
        return {
            host: sum(family_cpu_seconds(each.pid) for name, each in servers.items() if name.endswith(f"-{host}"))
            for host in HOSTS
        }

    def memory(self, host: str) -> list[tuple[float, float]]:
        """Return the resident and the private megabytes of a host's node, then of its fork server and its worker."""
        node = self.system.processes.running.get(f"node-{host}")
        return list(map(resident_megabytes, family(node.pid))) if node else []

    def check(self) -> None:
        """Exit unless each call has taken effect once, on every host, and under the same leader."""
        for host in HOSTS:
            if (found := self.ask(host, "totals")) != [self._orders, self._orders]:
                sys.exit(f"{self._orders} orders were acknowledged, but {host} has (orders, sold items) = {found}")
        if trouble := self.system.trouble():
            sys.exit(trouble)


def show(results: dict[str, dict[str, dict[str, Any]]], memory: dict[str, Any]) -> None:
    columns = ["Load", "System", "Orders/s", "Ratio", "Leader, CPU ms", "Ratio", "Follower, CPU ms", "Ratio"]
    rows = []
    for load, summary in results.items():
        for name, found in summary.items():
            cells = [(f"{found[each]:.2f}", str(found.get(f"{each}_ratio", ""))) for each in Turn._fields]
            rows.append([load, name, *itertools.chain.from_iterable(cells)])
    print_table(columns, rows)
    rows = [
        [name, *(f"{resident:.0f} ({private:.0f})" for resident, private in found.values())]
        for name, found in memory.items()
    ]
    print_table(["Resident MB (private)", "Idle node", "Worker, afterwards"], rows)


def main(arguments: Sequence[str] | None = None) -> None:
    parser = parser_for(__doc__)
    add = parser.add_argument
    add("--systems", type=comma_separated(str), default=SYSTEMS, help="default: %(default)s")
    add("--loads", type=comma_separated(str), default="1,1-follower,64", help=f"from {', '.join(LOADS)}")
    add("--rtt", type=comma_separated(float), default="0", help="round trips between hosts, in ms (default: 0)")
    add("--rounds", type=int, default=5, help="default: 5")
    add("--seconds", type=float, default=1.2, help="of each turn (default: 1.2)")
    add("--json", action="store_true", help="print the result as a JSON object")
    options = parser.parse_args(arguments)
    if unknown := set(options.loads) - LOADS.keys():
        parser.error(f"there is no load named {min(unknown)}; choose from {', '.join(LOADS)}")

    tell(describe_machine())
    results = {}
    with contextlib.ExitStack() as stack:
        shops = {name: Shop(system) for name, system in started_systems(options.systems, SETTINGS, stack).items()}
        idle = {name: shop.memory("b") for name, shop in shops.items()}
        for shop in shops.values():
            shop.measure("64", 0.1)  # opens the connections
        for rtt, load in itertools.product(options.rtt, options.loads):
            tell(title := f"{load}, {rtt:g} ms")
            turns: dict[str, list[Turn]] = {name: [] for name in shops}
            for name in itertools.chain.from_iterable(shuffled(shops) for _ in range(options.rounds)):
                shops[name].system.network.set_round_trip(rtt)
                turns[name].append(shops[name].measure(load, options.seconds))
            results[title] = summarize(turns)
        memory = {
            name: {"node": idle[name][0], "worker": (shop.memory("a")[2:] or [(0, 0)])[0]}
            for name, shop in shops.items()
            if idle[name]
        }
        for shop in shops.values():
            shop.check()

    if options.json:
        print(json.dumps({"loads": results, "memory": memory}))
    else:
        show(results, memory)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the temporary directory is removed
    main()
