"""Run the same Django site on three hosts, with raftlog, with PostgreSQL and two synchronous standbys, and with Galera.

Application processes run on all three hosts, and a proxy delays the links between the hosts. Afterwards the rows on
each host are compared with the writes that were acknowledged. This requires Linux and a C compiler. A system whose
servers are not installed is skipped.

systems:
  postgresql, galera, sqlite (the stock backend, with all applications on one host), raftlog-sqlite, raftlog-pg
  Append -retry to add the retry middleware (without it, SQLite has transaction_mode IMMEDIATE), -noleases to turn
  read leases off, and @DIRECTORY to use another checkout of raftlog.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.output import comma_separated, describe_machine, tell
from benchmarks.processes import Processes, ProcessFailed
from benchmarks.whole_site import report
from benchmarks.whole_site.measure import Row, Site
from benchmarks.whole_site.network import Network
from benchmarks.whole_site.systems import system_class
from benchmarks.whole_site.workloads import WORKLOADS

SYSTEMS = "postgresql,sqlite,raftlog-sqlite,raftlog-sqlite-retry,raftlog-pg,galera"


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
    add("--repeats", type=int, default=1, help="run all systems in turn this often, and report medians")
    add("--seconds", type=float, default=4.0, help="duration of one measurement (default: 4)")
    add("--warm", type=float, default=3.0, help="seconds of load before each measurement (default: 3)")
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


def measure(name: str, directory: Path, options: argparse.Namespace) -> Iterator[Row]:
    """Start one system, and yield its measurements. Raises ProcessFailed, also if they turn out not to be valid."""
    with Processes(directory) as processes:
        system = system_class(name)(processes, name)
        if missing := system.missing():
            tell(f"{name} is skipped. To measure it, install {missing}")
            return
        tell(f"{name}: starting")
        network = Network(processes, directory.parent / "delay", system.all_ports)
        system.start()
        tell(f"{name}: filling the tables")
        site = Site(system, network, options)
        site.start()
        for rtt, workload, clients in itertools.product(options.rtt, options.workloads, options.clients):
            network.set_round_trip(rtt)
            row = site.measure(workload, clients)
            tell(f"{name}: {workload}, {rtt:g} ms, 3 x {clients}: {row['rate']:.0f}/s")
            yield {"system": name, "workload": workload, "rtt": rtt, "clients": clients, **row}
        deadline = time.monotonic() + 5  # Galera's reads may lag
        while (wrong := site.wrong_totals()) and time.monotonic() < deadline:
            time.sleep(0.5)
        if trouble := "; ".join(wrong) or system.trouble():
            raise ProcessFailed(trouble)
        tell(f"{name}: all hosts have the {site.acknowledged.total()} acknowledged writes")


def main(arguments: Sequence[str] | None = None) -> int:
    options = parse(arguments)
    rows = [row for path in options.read or () for row in json.loads(path.read_text())]
    failures = []
    if not options.read:
        print(describe_machine(), flush=True)
    with tempfile.TemporaryDirectory(prefix="raftlog-site-") as directory:
        os.chmod(directory, 0o711)  # database servers run as their own users
        for number, name in enumerate([] if options.read else options.systems * options.repeats):
            try:
                rows += list(measure(name, Path(directory, str(number)), options))
            except (ProcessFailed, OSError, subprocess.SubprocessError) as error:
                failures.append(f"A run of {name} failed, and is not included: {error}")
                tell(failures[-1])
            if options.json:
                options.json.write_text(json.dumps(rows, indent=1))
    markdown = report.as_markdown(rows) if options.markdown else ()
    print(*report.as_text(rows, with_reasons=options.why), *markdown, *failures, sep="\n")
    return 1 if failures else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the temporary directory is removed
    sys.exit(main())
