"""Run the same Django site on three hosts, with raftlog, with PostgreSQL and two synchronous standbys, and with Galera.

All systems stay up, and take turns in a shuffled order.

Application processes run on all three hosts, and a proxy delays the links between the hosts. Afterwards the rows on
each host are compared with the writes that were acknowledged. This requires Linux and a C compiler. A system whose
servers are not installed is skipped.

systems:
  postgresql, galera, sqlite (the stock backend, with all applications on one host), raftlog-sqlite, raftlog-pg
  Append -retry to add the retry middleware (without it, SQLite has transaction_mode IMMEDIATE), -noleases to turn
  read leases off, and @COMMIT or @DIRECTORY to use another build of raftlog.
"""

import argparse
import itertools
import json
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from benchmarks.output import comma_separated, describe_machine, tell
from benchmarks.processes import ProcessFailed
from benchmarks.turns import shuffled
from benchmarks.whole_site import report
from benchmarks.whole_site.measure import Row, Site
from benchmarks.whole_site.systems import System, started_systems, system_class
from benchmarks.whole_site.workloads import WORKLOADS

SYSTEMS = "postgresql,sqlite,raftlog-sqlite,raftlog-sqlite-retry,raftlog-pg,galera"
SETTINGS = "benchmarks.whole_site.store.settings"


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    lines = [__doc__, "workloads:", *(f"  {name:8} {text}" for name, text in WORKLOADS.items())]
    lines += ["\ncolumns:", *(f"  {name:8} {column.meaning}" for name, column in report.COLUMNS.items())]
    parser = argparse.ArgumentParser(
        "python -m benchmarks", description="\n".join(lines), formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--systems", type=comma_separated(str), default=SYSTEMS, help="default: %(default)s")
    add("--workloads", type=comma_separated(str), default=",".join(list(WORKLOADS)[:-2]), help="default: %(default)s")
    add("--rtt", type=comma_separated(float), default="1", help="round trips between hosts, in ms (default: 1)")
    add("--clients", type=comma_separated(int), default="4", help="application processes on each host (default: 4)")
    add("--repeats", type=int, default=1, help="the number of rounds, of which the medians are reported")
    add("--seconds", type=float, default=4.0, help="duration of one measurement (default: 4)")
    add("--warm", type=float, default=3.0, help="seconds of load before each measurement (default: 3)")
    add("--reconnect", action="store_true", help="a new connection for each request, as by Django's default")
    add("--together", action="store_true", help="load all systems at once, to compare two builds on a noisy machine")
    add("--wait", type=float, default=50.0, help="ms of other work in the workload wait (default: 50)")
    add("--warehouses", type=int, default=3, help="of the workload tpcc (default: 3)")
    add("--why", action="store_true", help="print the most frequent reasons for retries")
    add("--markdown", action="store_true", help="also print the ratios as Markdown tables")
    add("--json", type=Path, metavar="FILE", help="save all measurements, with the CPU time of each kind of process")
    add("--read", type=Path, nargs="+", metavar="FILE", help="report saved measurements instead of making new ones")
    options = parser.parse_args(arguments)
    try:
        list(map(system_class, options.systems))
        list(map(WORKLOADS.__getitem__, options.workloads))
    except KeyError as error:
        parser.error(f"there is no system or workload named {error}; --help lists them")
    return options


def measure(options: argparse.Namespace, failures: list[str]) -> list[Row]:
    """Return all measurements, except those of a system that has failed. The reason is added to `failures`."""
    rows: list[Row] = []
    with ExitStack() as stack:
        systems = started_systems(options.systems, SETTINGS, stack)
        sites = {name: Site(system, options) for name, system in systems.items()}

        @contextmanager
        def dropping_on_failure(name: str) -> Iterator[None]:
            try:
                yield
            except (ProcessFailed, OSError, subprocess.SubprocessError) as error:
                del sites[name]
                failures.append(f"The run of {name} failed, and is not included: {error}")
                tell(failures[-1])

        for name in list(sites):
            tell(f"{name}: filling the tables")
            with dropping_on_failure(name):
                sites[name].start()
        pool = ThreadPoolExecutor(len(options.systems) if options.together else 1)
        stack.callback(pool.shutdown, cancel_futures=True)
        rounds = itertools.product(options.rtt, options.workloads, options.clients, range(options.repeats))
        for rtt, workload, clients, _ in rounds:
            for name in sites:
                systems[name].network.set_round_trip(rtt)
            turns = {name: pool.submit(sites[name].measure, workload, clients) for name in shuffled(sites)}
            for name, turn in turns.items():
                with dropping_on_failure(name):
                    row = turn.result()
                    tell(f"{name}: {workload}, {rtt:g} ms, 3 x {clients}: {row['rate']:.0f}/s")
                    rows.append({"system": name, "workload": workload, "rtt": rtt, "clients": clients, **row})
        for name in list(sites):
            with dropping_on_failure(name):
                check(sites[name], systems[name])
                tell(f"{name}: all hosts have the {sites[name].acknowledged.total()} acknowledged writes")
    return [row for name in sites for row in rows if row["system"] == name]


def check(site: Site, system: System) -> None:
    """Raise ProcessFailed if the measurements are not valid."""
    deadline = time.monotonic() + 5  # Galera's reads may lag
    while (wrong := site.wrong_totals()) and time.monotonic() < deadline:
        time.sleep(0.5)
    if trouble := "; ".join(wrong) or system.trouble():
        raise ProcessFailed(trouble)


def main(arguments: Sequence[str] | None = None) -> int:
    options = parse(arguments)
    failures: list[str] = []
    if options.read:
        rows = [row for path in options.read for row in json.loads(path.read_text())]
    else:
        print(describe_machine(), flush=True)
        rows = measure(options, failures)
    if options.json:
        options.json.write_text(json.dumps(rows, indent=1))
    markdown = report.as_markdown(rows) if options.markdown else ()
    print(*report.as_text(rows, with_reasons=options.why), *markdown, *failures, sep="\n")
    return 1 if failures else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the temporary directory is removed
    sys.exit(main())
