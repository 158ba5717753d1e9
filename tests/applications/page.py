"""Writes the table of applications in tests/applications/README.md."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import takewhile

from tests.applications.application import Application
from tests.applications.hosts import ROOT
from tests.applications.run import Result

PAGE = ROOT / "tests" / "applications" / "README.md"
HEAD = "| Application | Stock backend | raftlog | raftlog, leader killed |\n| --- | --- | --- | --- |\n"


def row(application: Application, results: Mapping[str, Result]) -> str:
    cells = [cell(application, result, killed=name == "killed") for name, result in results.items()]
    return f"| {application.name} {application.version} | {' | '.join(cells)} |\n"


def cell(application: Application, result: Result, *, killed: bool) -> str:
    parts = [
        f"{result.acknowledged - len(result.lost)} of {result.acknowledged} writes stored",
        f"{len(result.failed)} of {result.requests} requests failed",
    ]
    if result.worker_restarts:
        parts.append(f"{result.worker_restarts} worker restart{'s' * (result.worker_restarts != 1)}")
    if problems := result.problems(application, killed=killed):
        more = f", and {len(problems) - 1} more" * (len(problems) > 1)
        cause = "" if result.unexpected_problems(application, killed=killed) else f" by {application.lost_by}"
        parts.append(f"**{problems[0].splitlines()[0]}{cause}{more}**")
    return "; ".join(parts)


def write(rows: str) -> None:
    before, head, rest = PAGE.read_text().partition(HEAD)
    if not head:
        raise SystemExit(f"{PAGE} has no table that begins with:\n{HEAD}")
    old = "".join(takewhile(lambda line: line.startswith("|"), rest.splitlines(keepends=True)))
    PAGE.write_text(before + HEAD + rows + rest.removeprefix(old))
