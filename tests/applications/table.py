"""Formats the results of the applications as a Markdown table."""

from collections.abc import Mapping

from tests.applications.application import Application
from tests.applications.run import Result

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
