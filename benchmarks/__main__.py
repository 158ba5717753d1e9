"""Run the benchmarks, and compare each result with a baseline or another product.

    python -m benchmarks [--only NAME,…] [--quick] [--json] [--list]

A case that fails is retried once. If it fails again, its partial results are shown and the exit code is 1. Progress
goes to stderr. With --json the last line of stdout is a JSON object, and the tables also go to stderr.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from rich.console import Console

from benchmarks.cases import Case, Row, Run, last_line, load
from benchmarks.goals import judge
from benchmarks.machine import describe
from benchmarks.nodes import SETTINGS
from benchmarks.report import Report, as_dict, show

QUICK_SECONDS = 0.75  # of one measurement
WIDTH = 180  # columns of a table outside a terminal


def main() -> int:
    options = parsed(sys.argv[1:])
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", SETTINGS)
    cases = load()
    if options.list:
        for case in cases.values():
            extra = (
                "" if case.runs(quick=True) else "  (not with --quick)" if case.by_default else "  (only with --only)"
            )
            print(f"{case.name:16} {case.seconds:5.0f} s, quick {case.quick_seconds:4.0f} s  {case.text}{extra}")
        return 0
    try:
        chosen = choose(cases, options.only, options.quick)
    except KeyError as error:
        print(f"--only {error.args[0]}: there is no such case; --list names them.", file=sys.stderr)
        return 2
    report = measure(chosen, options)
    console = Console(stderr=options.json)
    if not console.is_terminal:
        console.width = WIDTH
    show(report, console)
    if options.json:
        print(json.dumps(as_dict(report)))
    return 1 if report.failed else 0


def parsed(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", default="", help="comma-separated cases to run")
    parser.add_argument(
        "--quick", action="store_true", help="fewer variants and one repeat; under four minutes in total"
    )
    parser.add_argument("--json", action="store_true", help="print a JSON object on the last line of stdout")
    parser.add_argument("--list", action="store_true", help="list the cases and their estimated durations")
    parser.add_argument(
        "--seconds", type=float, help=f"duration of one measurement (default: 3; {QUICK_SECONDS:g} with --quick)"
    )
    parser.add_argument("--repeats", type=int, help="repeats of each measurement (default: 3; 1 with --quick)")
    parser.add_argument("--minutes", type=float, default=30.0, help="duration of open-ended cases, such as soak")
    parser.add_argument("--rows", type=int, default=Run.rows, help="rows of the table in the case large")
    parser.add_argument("--engines", type=_names, default=Run.engines, help="for large (default: sqlite3,postgresql)")
    parser.add_argument("--steps", type=_names, default=Run.steps, help="comma-separated steps of large (default: all)")
    parser.add_argument("--dir", type=Path, help="directory on the disk to measure (default: a temporary one)")
    options = parser.parse_args(arguments)
    options.seconds = options.seconds or (QUICK_SECONDS if options.quick else 3.0)
    options.repeats = options.repeats or (1 if options.quick else 3)
    return options


def _names(text: str) -> list[str]:
    return [name.strip() for name in text.split(",") if name.strip()]


def choose(cases: dict[str, Case], only: str, quick: bool) -> dict[str, Case]:
    """The cases of --only, or those that run by default. Raises KeyError with names that do not exist."""
    names = _names(only)
    if unknown := [name for name in names if name not in cases]:
        raise KeyError(", ".join(unknown))
    return {name: case for name, case in cases.items() if (name in names if names else case.runs(quick))}


def measure(cases: dict[str, Case], options: argparse.Namespace) -> Report:
    """Run the cases one after the other. A case that fails runs once more."""
    started = time.monotonic()
    rows: list[Row] = []
    failed: dict[str, str] = {}
    again: dict[str, str] = {}
    took: dict[str, float] = {}

    def tell(text: str) -> None:
        print(f"[{time.monotonic() - started:6.1f} s] {text}", file=sys.stderr, flush=True)

    with tempfile.TemporaryDirectory(prefix="raftlog-bench-", dir=options.dir) as directory:
        machine = describe(Path(directory))
        expected = sum(case.quick_seconds if options.quick else case.seconds for case in cases.values())
        tell(f"{len(cases)} cases, estimated to take {expected:.0f} s")
        for name, case in cases.items():
            tell(f"{name}: {case.text}")
            began = time.monotonic()
            found, why = attempt(case, options, Path(directory) / name, tell)
            if why and case.by_default:
                again[name] = why
                found, why = attempt(case, options, Path(directory) / f"{name}-again", tell)
            if why:
                failed[name] = why
            rows += found
            took[name] = round(time.monotonic() - began, 1)
            tell(f"{name} took {took[name]:.1f} s")
    machine.load_after = round(os.getloadavg()[0], 2)
    shown = {name: value for name, value in vars(options).items() if name in ("quick", "seconds", "repeats", "only")}
    return Report(machine, cases, rows, failed, again, took, judge(rows), shown, time.monotonic() - started)


def attempt(
    case: Case, options: argparse.Namespace, directory: Path, tell: Callable[[str], None]
) -> tuple[list[Row], str]:
    """(the rows of the case, as far as it came; its error, or "")."""
    directory.mkdir()
    rows: list[Row] = []
    names = ("quick", "repeats", "seconds", "minutes", "rows", "engines", "steps")
    given = {name: getattr(options, name) for name in names}
    try:
        rows.extend(case.measure(Run(directory=directory, tell=tell, **given)))
    except Exception as error:  # noqa: BLE001 - a case that fails is reported; hours of others are not lost
        tell(f"{case.name} failed: {type(error).__name__}: {error}")
        return rows, f"{type(error).__name__}: {last_line(error)}"
    return rows, ""


if __name__ == "__main__":
    sys.exit(main())
