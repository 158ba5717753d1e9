"""Measure the CPU time of `migrate` and of a project's tests on SQLite, beside the stock backend or another build.

Each turn is a new process with new databases, so `migrate` runs a single node of its own, whose time counts too. The
ratios are those of the first build to each other one, within each round. For PostgreSQL, see benchmarks.large.

layouts:
  alone              the only database is replicated
  beside             half of the apps are replicated, beside `default`

steps:
  migrate            ten existing apps get new migrations, of which a third drop a column and a ninth run Python
  test_cases         300 tests of TestCase, each of which writes to three tables
  transaction_tests  30 such tests of TransactionTestCase

examples:
  python -m benchmarks.development
  python -m benchmarks.development --builds .,stock,b54a1191 --steps migrate --layouts beside --migrations 900
"""

import compileall
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.development.project import write_migrating_apps, write_tested_apps
from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell
from benchmarks.turns import ROOT, checkout_of, shuffled, summarize

STOCK: Final = "stock"
LAYOUTS: Final = ("alone", "beside")
STEPS: Final = ("migrate", "test_cases", "transaction_tests")


class Turn(NamedTuple):
    cpu_seconds: float


def measure(step: str, layout: str, apps: list[str], project: Path, checkout: Path | None) -> Turn:
    """Run one step in a new process, and return its CPU time.

    Without a `checkout`, the project uses the stock backend.
    """
    with tempfile.TemporaryDirectory(dir=project) as data:
        environment = os.environ | {
            "DJANGO_SETTINGS_MODULE": "benchmarks.development.settings",
            "PYTHONPATH": os.pathsep.join(str(each) for each in (project, checkout, ROOT) if each),
            "PYTHONDONTWRITEBYTECODE": "",
            "DEVELOPMENT": json.dumps({"apps": apps, "layout": layout, "data": data, "is_stock": checkout is None}),
        }
        command = [sys.executable, "-m", "benchmarks.development.turn", step]
        done = subprocess.run(command, cwd=project, env=environment, text=True, capture_output=True, check=False)
    if done.returncode:
        sys.exit(done.stderr)
    return Turn(float(done.stdout.splitlines()[-1]))


def compiled_checkout(build: str, directory: Path) -> Path | None:
    """Return a directory with nothing but the package, because another checkout has its own `benchmarks`."""
    if build == STOCK:
        return None
    package = checkout_of(build, directory / "checkout") / "raftlog"
    compileall.compile_dir(package, quiet=1)
    (directory / "path").mkdir(parents=True)
    (directory / "path/raftlog").symlink_to(package)
    return directory / "path"


def main(arguments: Sequence[str] | None = None) -> None:
    parser, names = parser_for(__doc__), comma_separated(str)
    add = parser.add_argument
    add("--builds", type=names, default=f".,{STOCK}", help="directories, commits or stock (default: %(default)s)")
    add("--layouts", type=names, default=",".join(LAYOUTS), help="default: both")
    add("--steps", type=names, default=",".join(STEPS), help="default: all")
    add("--migrations", type=int, default=300, help="default: %(default)s")
    add("--tables", type=int, default=200, help="replicated ones in the tested project (default: %(default)s)")
    add("--rounds", type=int, default=3, help="default: %(default)s")
    add("--json", action="store_true", help="print the result as a JSON object")
    options = parser.parse_args(arguments)
    if unknown := (set(options.steps) - set(STEPS)) | (set(options.layouts) - set(LAYOUTS)):
        parser.error(f"there is no step or layout named {min(unknown)}; see --help")

    tell(describe_machine())
    results = {}
    with tempfile.TemporaryDirectory(prefix="raftlog-development-") as directory:
        project = Path(directory, "project")
        migrating = write_migrating_apps(project, options.migrations)
        tested = write_tested_apps(project, options.tables)
        compileall.compile_dir(project, quiet=1)
        checkouts = {
            build: compiled_checkout(build, Path(directory, str(number))) for number, build in enumerate(options.builds)
        }
        for step in options.steps:
            apps = migrating if step == "migrate" else tested
            for layout in options.layouts:
                tell(f"{step}, {layout}")
                turns: dict[str, list[Turn]] = {build: [] for build in checkouts}
                for _ in range(options.rounds):
                    for build in shuffled(checkouts):
                        turns[build].append(measure(step, layout, apps, project, checkouts[build]))
                results[f"{step}, {layout}"] = summarize(turns)
    if options.json:
        print(json.dumps(results))
    else:
        rows = [
            [work, build, f"{found['cpu_seconds']:.2f}", str(found.get("cpu_seconds_ratio", ""))]
            for work, summary in results.items()
            for build, found in summary.items()
        ]
        print_table(["Work", "Build", "CPU time, s", "Ratio"], rows)


if __name__ == "__main__":
    main()
