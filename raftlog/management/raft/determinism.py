"""Run the project's commands under varying conditions and report the lines that make them nondeterministic.

A case consists of a command, its arguments and a database. Each case runs in two processes, on copies of that database.
The second process has a different clock, random seed, host name, hash seed, time zone and locale; it receives unordered
rows in a different order, and runs other commands first. If the rows or results differ, the conditions are varied one
at a time to find the cause and the line that depends on it.

Cases come from @example decorators (raftlog.testing.determinism) and run on an empty, migrated database with the given
fixtures. `pytest --raft-record DIRECTORY` records more of them. Commands without a case are listed. The check needs no
node and does not touch your database.

examples:
  manage.py raft determinism
  manage.py raft determinism shop shop.buy --fixture items
  pytest --raft-record /tmp/cases && manage.py raft determinism --cases /tmp/cases

exit codes:
  0  every case is deterministic
  1  at least one case is not
  2  there are no cases, a label is unknown, or the commands could not be run
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from django.core.management.base import CommandParser

from raftlog.management.output import Output

SAME, DIFFERENT, NOT_CHECKED = 0, 1, 2


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("labels", nargs="*", metavar="LABEL", help="apps or commands (default: the whole project)")
    parser.add_argument("--fixture", action="append", default=[], help="fixture to load first; may be repeated")
    parser.add_argument("--cases", type=Path, metavar="DIRECTORY", help="cases recorded by `pytest --raft-record`")
    parser.add_argument(
        "--keys",
        action="store_const",
        const=True,
        help="also vary auto-increment primary keys (default on PostgreSQL, whose sequences skip after a rollback)",
    )


def run(options: dict[str, Any], output: Output) -> int:
    from raftlog.testing.cluster.databases import temporary_directory
    from raftlog.testing.determinism import cases as chosen
    from raftlog.testing.determinism import report
    from raftlog.testing.determinism.checker import DeterminismError, check

    try:
        commands = chosen.commands(options["labels"])
        with temporary_directory() as directory:
            cases = chosen.cases_of(commands, options["fixture"], options["cases"], directory)
            findings, raised = check(cases, keys=options["keys"])
    except (DeterminismError, LookupError, OSError) as error:
        output.line(str(error))
        output.result({"error": str(error)})
        return NOT_CHECKED
    tried = {case.command for case in cases}
    untried = [command for command in commands if command not in tried]
    output.result(
        {
            "cases": len(cases),
            "findings": [report.data(finding) for finding in findings],
            "raised": [{"case": case.describe(), "error": text} for case, text in raised],
            "untried": [command.name for command in untried],
        }
    )
    if findings:
        output.line(report.text(findings))
    for case, text in raised:
        output.line(f"{case.describe()} raised {text}; does its database have the rows it needs?")
    if untried:
        output.line(f"without a case: {', '.join(command.name for command in untried)}")
    differing = len({id(finding.case) for finding in findings})
    output.line(f"{len(cases)} cases of {len(tried)} commands: {differing or 'none'} of them differ")
    return DIFFERENT if findings else SAME if cases else NOT_CHECKED
