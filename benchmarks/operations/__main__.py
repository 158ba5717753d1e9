"""The operations that read or copy a whole database: adopt it, copy it to other hosts, back it up, and restore it.

With --baseline, another build takes turns with this one, and a gain is that build's figure divided by this one's. The
other build gets longer timeouts. This one has the defaults, and the exit code is 1 if it has an election or a write
fails. While a node runs, an application writes twice a second. Scans run without their pauses.

The run needs eight times the database's size on disk. PostgreSQL must run on this machine, where PGHOST and PGUSER say
(by default 127.0.0.1 and postgres).
"""

import compileall
import json
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

from benchmarks.operations.original import Original, create_original
from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell
from benchmarks.turns import ROOT, checkout_of, ratio_of

STEPS: Final = {
    "sqlite3": "copy,adopt,start,settle,learner,backup,replace,start,check",
    "postgresql": "copy,adopt,scan,backup,replace,start,check",
}
LONG_TIMEOUTS: Final = {"ELECTION_TIMEOUT": 5, "HEARTBEAT_INTERVAL": 0.5, "PROPOSAL_TIMEOUT": 120}
# Figure -> its heading, how the rounds are combined, and its decimal places.
COLUMNS: Final = {
    "seconds": ("Seconds", median, 1),
    "read": ("Read, MB", median, 0),
    "written": ("Written, MB", median, 0),
    "memory": ("Memory, MB", max, 0),
    "longest_write": ("Longest write, s", max, 1),
    "failed_writes": ("Failed writes", sum, 0),
    "elections": ("Elections", sum, 0),
}
MIN_WRITTEN: Final = 10  # MB, below which a gain means nothing

Results = dict[str, dict[str, list[float]]]  # title -> figure -> its value in each round


class Build(NamedTuple):
    name: str
    directory: Path  # has the packages raftlog and benchmarks
    options: dict[str, Any]


def baseline_of(name: str, directory: Path) -> Build:
    (directory / "raftlog").symlink_to(checkout_of(name, directory / "checkout") / "raftlog")
    (directory / "benchmarks").symlink_to(ROOT / "benchmarks")
    return Build(name, directory, LONG_TIMEOUTS)


def take_turn(build: Build, original: Original, steps: list[str]) -> Iterator[tuple[str, dict[str, float]]]:
    compileall.compile_dir(build.directory / "raftlog", quiet=1)  # or the first step would pay for it
    command = [sys.executable, "-m", "benchmarks.operations.turn", json.dumps([original, build.options, steps])]
    with subprocess.Popen(command, cwd=build.directory, stdout=subprocess.PIPE) as process:
        yield from map(json.loads, process.stdout or ())
    if process.returncode:
        raise SystemExit(f"The turn of {build.name} has failed.")


def measure(builds: list[Build], original: Original, steps: list[str], rounds: int) -> list[Results]:
    results: dict[str, Results] = {build.name: {} for build in builds}
    for number in range(rounds):
        for build in reversed(builds) if number % 2 else builds:
            for title, figures in take_turn(build, original, steps):
                tell(f"{build.name}: {title}: {figures['seconds']:.1f} s")
                for name, value in figures.items():
                    results[build.name].setdefault(title, defaultdict(list))[name].append(value)
    return list(results.values())


def show(heading: str, own: Results, baseline: Results | None = None) -> None:
    rows = []
    for title, figures in own.items():
        row = [title]
        for name, (_, combine, places) in COLUMNS.items():
            row.append(f"{combine(figures[name]):,.{places}f}" if figures[name] else "")
        if baseline:
            row.append(str(ratio_of(baseline[title]["seconds"], figures["seconds"])))
            has_written = min(figures["written"]) > MIN_WRITTEN
            row.append(f"{ratio_of(baseline[title]['written'], figures['written']).median:.2f}" if has_written else "")
        rows.append(row)
    gains = ["Gain in time", "Gain in bytes written"] if baseline else []
    print_table([heading, *(column[0] for column in COLUMNS.values()), *gains], rows)


def main(arguments: list[str] | None = None) -> int:
    parser = parser_for(__doc__)
    add = parser.add_argument
    add(
        "--scenarios",
        type=comma_separated(str),
        default="sqlite3:600,postgresql:100",
        help="each with its megabytes (default: %(default)s)",
    )
    add("--steps", help=f"methods of turn.py, in order. `add` adds two voters (default on SQLite: {STEPS['sqlite3']})")
    add("--baseline", help="a commit, or the directory of another checkout")
    add("--rounds", type=int, default=1, help="default: %(default)s")
    options = parser.parse_args(arguments)
    print(describe_machine())
    has_failed = False
    for kind, size in (scenario.split(":") for scenario in options.scenarios):
        with ExitStack() as stack:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftlog-operations-")))
            builds = [Build("this build", ROOT, {})]
            if options.baseline:
                builds.append(baseline_of(options.baseline, directory))
            tell(f"{kind}: creating the data")
            original = create_original(stack, directory / "original", kind, int(size))
            results = measure(builds, original, (options.steps or STEPS[kind]).split(","), options.rounds)
        show(f"{kind}, {original.megabytes:,.0f} MB", *results)
        has_failed |= any(sum(each["elections"] + each["failed_writes"]) for each in results[0].values())
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
