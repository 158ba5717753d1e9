"""Reads and writes the table of docs/reference/packages.md, which shows the results of the last runs."""

from collections.abc import Mapping
from itertools import takewhile
from typing import Any

from tests.packages.packages import PACKAGES, Package
from tests.suites.runner import ROOT

PAGE = ROOT / "docs" / "reference" / "packages.md"
HEAD = "| package | version | SQLite | PostgreSQL |\n| --- | --- | --- | --- |\n"
RUNS = "runs"


def row(package: Package, reports: Mapping[str, Mapping[str, Any]]) -> str:
    """A package's row of the table. `reports` has a report of compare_all() for each engine."""
    sqlite = package.not_sqlite or outcome(reports.get("sqlite3"))
    postgresql = outcome(reports.get("postgresql"))
    if package.unsupported:
        postgresql = postgresql.replace(RUNS, f"**unsupported**: {package.unsupported}", 1)
    return f"| {package.name} | {package.version} | {sqlite} | {postgresql} |"


def version(row: str) -> str:
    return row.split("|")[2].strip()


def outcome(report: Mapping[str, Any] | None) -> str:
    if report is None:
        return "not tested"
    if not report["equal"]:
        return f"**hosts differ**: {report['unequal'][0]}"
    if report["differences"]:
        first = report["differences"][0]
        return f"**{first['test']}**: {first['ours']}"
    refused = sum(step.startswith("write ") for step in report["failing_identically"])
    runs = f"{RUNS} ({refused} model{'s' * (refused != 1)} skipped)" if refused else RUNS
    return "; ".join([runs, *dict.fromkeys(found["reason"] for found in report["expected_differences"])])


def table(rows: Mapping[str, str]) -> str:
    """The table, with its rows in the order of PACKAGES."""
    return HEAD + "".join(f"{rows[package.name]}\n" for package in PACKAGES if package.name in rows)


def read() -> dict[str, str]:
    """Name of a package -> its row on the page."""
    return {line.split("|")[1].strip(): line for line in _parts()[1]}


def write(rows: Mapping[str, str]) -> None:
    """Replace the rows of these packages on the page. The other rows stay."""
    before, _, after = _parts()
    PAGE.write_text(before + table({**read(), **rows}) + after)


def _parts() -> tuple[str, list[str], str]:
    """The text before the table, the table's rows, and the text behind it."""
    before, _, rest = PAGE.read_text().partition(HEAD)
    lines = rest.splitlines(keepends=True)
    rows = list(takewhile(lambda line: line.startswith("|"), lines))
    return before, [row.rstrip("\n") for row in rows], "".join(lines[len(rows) :])
