"""Run the project's commands under other conditions, and name by line what makes them differ.

A case is a command, its arguments and a database. Each case runs in two processes, on copies of one database. The
second process has another clock, random seed, host name, hash seed, time zone and locale. Its unordered rows come
in another order, and other commands run before. If rows or results differ, one condition at a time shows the cause,
and the line that depends on it.

Cases come from @example above a command (raftlog.testing.determinism), and run on an empty migrated database with
the given fixtures. `pytest --raft-record FOLDER` records more cases. This verb needs no node, and does not touch
your database. Commands without a case are named.

examples:
  manage.py raft determinism
  manage.py raft determinism shop shop.buy --fixture items
  pytest --raft-record /tmp/cases && manage.py raft determinism --cases /tmp/cases

exit codes:
  0  all cases are the same under all conditions
  1  some are not
  2  there is no case, or no such label, or the commands could not be run
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from django.core.management.base import CommandParser

from raftlog.management.output import Output

SAME, DIFFERENT, NOT_CHECKED = 0, 1, 2


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("labels", nargs="*", metavar="LABEL", help="apps or commands (default: all of the project)")
    parser.add_argument("--fixture", action="append", default=[], help="load it before the examples; repeatable")
    parser.add_argument("--cases", type=Path, metavar="FOLDER", help="cases that `pytest --raft-record` has kept")
    parser.add_argument(
        "--keys",
        action="store_const",
        const=True,
        help="let automatic keys differ, too (default: on PostgreSQL, whose sequences skip after a rollback)",
    )


def run(options: dict[str, Any], output: Output) -> int:
    from raftlog.testing.cluster.databases import temporary_directory
    from raftlog.testing.determinism import cases as chosen
    from raftlog.testing.determinism import report
    from raftlog.testing.determinism.checker import DeterminismError, check

    try:
        commands = chosen.commands(options["labels"])
        with temporary_directory() as folder:
            cases = chosen.cases_of(commands, options["fixture"], options["cases"], folder)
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
            "raised": [{"case": case.describe(), "words": words} for case, words in raised],
            "untried": [command.name for command in untried],
        }
    )
    if findings:
        output.line(report.text(findings))
    for case, words in raised:
        output.line(f"{case.describe()} raised {words}; was it given the rows that it needs?")
    if untried:
        output.line(f"without a case: {', '.join(command.name for command in untried)}")
    differing = len({id(finding.case) for finding in findings})
    output.line(f"{len(cases)} cases of {len(tried)} commands: {differing or 'none'} of them differ")
    return DIFFERENT if findings else SAME if cases else NOT_CHECKED
