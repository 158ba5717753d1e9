"""Show the task queue of raftlog.contrib.queue; try dead letters again, or remove tasks.

A dead letter is a task that has failed as often as it may. The list comes from this host's database.

columns:
  due       ready, and their time has come
  later     ready at a later time (run_after, or after a failure)
  oldest    seconds for which the oldest due task has waited

examples:
  manage.py raft queue
  manage.py raft queue retry                              all dead letters
  manage.py raft queue retry --queue mail
  manage.py raft queue retry 01934c5e-7a40-7c1e-9d2f-0242ac120002
  manage.py raft queue purge --state FAILED --noinput
  manage.py raft queue --json | jq '.queues[].due'
"""

from __future__ import annotations

from typing import Any

from django.core.exceptions import ValidationError
from django.core.management.base import CommandError, CommandParser
from django.db.utils import Error as DatabaseError

from raftlog.management.confirm import add_noinput_argument, confirm
from raftlog.management.output import Output, table

BATTERY = "raftlog.contrib.queue"
STATES = ("READY", "SUCCESSFUL", "FAILED")


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("action", nargs="?", default="show", choices=["show", "retry", "purge"])
    parser.add_argument("ids", nargs="*", metavar="ID", help="of tasks (default: all)")
    parser.add_argument("--queue", default="", help="only of this queue")
    parser.add_argument("--state", default="FAILED", choices=STATES, help="what to purge (default: FAILED)")
    parser.add_argument("--limit", type=int, default=20, help="dead letters to show (default: 20)")
    add_noinput_argument(parser)


def run(options: dict[str, Any], output: Output) -> None:
    try:
        if options["action"] == "show":
            _show(options, output)
        else:
            _change(options, output)
    except ValidationError as error:
        raise CommandError(f"no id of a task: {'; '.join(error.messages)} `raft queue` lists ids.") from error
    except DatabaseError as error:
        raise CommandError(f"nothing was changed or shown: {error}. If a table is missing, run `migrate`") from error


def _show(options: dict[str, Any], output: Output) -> None:
    from raftlog.contrib.queue import reports

    queues = [row for row in reports.lengths() if options["queue"] in ("", row["queue"])]
    dead = reports.dead_letters(options["queue"], options["limit"])
    output.result({"queues": queues, "dead_letters": dead})
    columns = ["queue", "due", "later", "running", "failed", "successful", "oldest"]
    output.show(table(columns, [[row[column] for column in columns] for row in queues]))
    if dead:
        output.show(table(list(dead[0]), [list(row.values()) for row in dead], title="dead letters"))


def _change(options: dict[str, Any], output: Output) -> None:
    from raftlog.contrib.queue import reports

    is_retry = options["action"] == "retry"
    state = "FAILED" if is_retry else options["state"]
    rows = reports.selected(queue=options["queue"], ids=options["ids"] or None, state=state)
    found = rows.count()
    if options["ids"] and found < len(set(options["ids"])):
        raise CommandError(
            f"only {found} of {len(set(options['ids']))} are {state} tasks of this database: check the ids"
        )
    if found and not is_retry:
        confirm(output, f"Remove {found} {state} tasks?", options)
    try:
        count = (reports.retry if is_retry else reports.purge)(rows) if found else 0
    except DatabaseError as error:  # a purge has many transactions, and the outcome of any commit can be unknown
        raise CommandError(f"some tasks may have been changed: {error}. See `raft queue`, and run it again") from error
    output.result({"retried" if is_retry else "purged": count})
    output.line(f"{count} {'will be tried again' if is_retry else 'removed'}")
