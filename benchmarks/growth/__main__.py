"""Measure the CPU time of many waiters, many browsers and large calls, beside a release.

Each turn is a new process. The builds take turns in a shuffled order, and the figures are medians. The ratios are those
of the first build to each other one, within each round. A PostgreSQL server's own time is not included. Requires Linux.

workloads, and what the CPU time is for:
  semaphore    each finished task of those that share a semaphore of 5 and hold it for 50 ms, including a single node.
               If none finishes within the time limit, the figure is the whole CPU time, and so a lower bound
  feed         the event loop that tells all browsers of one write of 500 rows
  dataclasses  a call with a list of dataclasses as its argument or its result, on a test database
  bulk_sizes   a bulk_create() of about 200 rows, in a size that is new to the connection, on a test database
  passwords    a call with many passwords in a list and in a JSON text, which returns the list, on a test database
  read_history history() of a call whose result has many tokens
  show_log     `raft log --command` of the same call
  travel       each task that travel() runs at a time of its own, on a test database
  programs     a task that has started many programs and reaches its time limit

examples:
  python -m benchmarks.growth --builds . --workloads passwords,show_log --items 8000 --engine postgresql
  python -m benchmarks.growth
  python -m benchmarks.growth --builds .,HEAD --workloads feed,dataclasses --rounds 9 --json
"""

import json
import os
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from benchmarks.move import database
from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell
from benchmarks.processes import Processes
from benchmarks.turns import ROOT, checkout_of, shuffled, summarize

WORKLOADS: Final = (
    "semaphore",
    "feed",
    "dataclasses",
    "bulk_sizes",
    "passwords",
    "read_history",
    "show_log",
    "travel",
    "programs",
)
BULK_ROWS: Final = 190


class Turn(NamedTuple):
    cpu_milliseconds: float  # for each finished task, write or call
    finished: int


def measure(checkout: Path, workload: str, arguments: list[float], parent: Path, engine: str) -> Turn:
    directory = Path(tempfile.mkdtemp(dir=parent))
    environment = {
        **os.environ,
        "DJANGO_SETTINGS_MODULE": "benchmarks.growth.settings",
        "PYTHONPATH": os.pathsep.join([str(checkout), str(ROOT)]),
        "PYTHONDONTWRITEBYTECODE": "",
    }
    command = [sys.executable, "-m", "benchmarks.growth.turn", workload, json.dumps(arguments)]
    with database("raftlog", engine, directory, "growth") as settings, Processes(directory) as processes:
        if engine == "postgresql":
            settings["TEST"] = {"NAME": settings["NAME"]}  # so that the test database is dropped too
        environment["RAFTLOG_BENCH_DATABASE"] = json.dumps(settings)
        seconds, finished = json.loads(processes.run(command, env=environment).splitlines()[-1])
    return Turn(1000 * seconds, finished)


def compare(options: Any, directory: Path) -> dict[str, dict[str, dict[str, Any]]]:
    """Return the summary of each workload."""
    checkouts = {
        build: checkout_of(build.removeprefix("@"), directory / f"checkout-{number}")
        for number, build in enumerate(options.builds)
    }
    arguments = {
        "semaphore": [options.tasks, options.time_limit],
        "feed": [options.browsers],
        "dataclasses": [options.items],
        "bulk_sizes": [BULK_ROWS],
        "passwords": [options.items],
        "read_history": [options.items],
        "show_log": [options.items],
        "travel": [options.tasks],
        "programs": [options.programs],
    }
    results = {}
    for workload in options.workloads:
        turns: dict[str, list[Turn]] = {build: [] for build in checkouts}
        for number in range(options.rounds):
            tell(f"{workload}: round {number + 1} of {options.rounds}")
            for build in shuffled(checkouts):
                turns[build].append(measure(checkouts[build], workload, arguments[workload], directory, options.engine))
        results[workload] = summarize(turns)
    return results


def show(results: dict[str, dict[str, dict[str, Any]]]) -> None:
    rows = []
    for workload, summary in results.items():
        for build, found in summary.items():
            ratio = str(found.get("cpu_milliseconds_ratio", ""))
            rows.append([workload, build, f"{found['cpu_milliseconds']:.1f}", ratio, f"{found['finished']:g}"])
    print_table(["Workload", "Build", "CPU time, ms", "Ratio", "Finished"], rows)


def main(arguments: Sequence[str] | None = None) -> None:
    parser, names = parser_for(__doc__), comma_separated(str)
    add = parser.add_argument
    add("--builds", type=names, default=".,@b54a1191", help="directories or commits (default: %(default)s)")
    add("--workloads", type=names, default=",".join(WORKLOADS), help="default: all")
    add("--tasks", type=int, default=200, help="for semaphore and travel (default: %(default)s)")
    add("--time-limit", type=float, default=20, help="seconds for the semaphore's tasks (default: %(default)s)")
    add("--browsers", type=int, default=300, help="default: %(default)s")
    add("--items", type=int, default=2000, help="dataclasses or secrets in a call (default: %(default)s)")
    add("--programs", type=int, default=10, help="that a task starts (default: %(default)s)")
    add("--engine", choices=["sqlite3", "postgresql"], default="sqlite3", help="default: %(default)s")
    add("--rounds", type=int, default=3, help="default: %(default)s")
    add("--json", action="store_true", help="print the result as a JSON object")
    options = parser.parse_args(arguments)
    if unknown := set(options.workloads) - set(WORKLOADS):
        parser.error(f"there is no workload named {min(unknown)}; choose from {', '.join(WORKLOADS)}")

    tell(describe_machine())
    with tempfile.TemporaryDirectory(prefix="raftlog-growth-") as directory:
        results = compare(options, Path(directory))
    if options.json:
        print(json.dumps(results))
    else:
        show(results)


if __name__ == "__main__":
    main()
