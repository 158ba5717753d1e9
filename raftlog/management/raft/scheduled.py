"""List scheduled calls, or run or cancel some of them.

The list is read from this host's database. It has the failed calls first, and then the waiting ones as they are due.
A waiting call is `retrying` after a crash, a timeout or a leader that could not run it, and `overdue` from ten seconds
after its time. Pass IDs to see the arguments and tracebacks of those calls too.

--run and --cancel apply to the calls that are listed, and require IDs, --state or --command.

examples:
  manage.py raft scheduled --state failed
  manage.py raft scheduled 17
  manage.py raft scheduled --cancel 17 18
  manage.py raft scheduled --run --state failed --command shop.expire
"""

from __future__ import annotations

from typing import Any

import msgspec
from django.core.management.base import CommandError, CommandParser
from django.db.models import QuerySet

from raftlog.apply.failures import read_failure
from raftlog.apply.metadata.tables import ScheduledCall
from raftlog.commands import codec, named, schedule_table
from raftlog.commands.schedule import cluster_time
from raftlog.commands.scheduled_states import ORDERING, STATES, in_state, state_of
from raftlog.conf import load_settings
from raftlog.management.confirm import add_noinput_argument, confirm
from raftlog.management.output import Output, table, utc
from raftlog.operations.inspection.entries import plain
from raftlog.utils import clock

MAX_LIMIT = 10_000  # each ID is a parameter of the statement that runs or cancels the calls


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("ids", nargs="*", type=int, metavar="ID", help="only the calls with these IDs")
    parser.add_argument("--state", choices=STATES, help="only the calls in this state")
    parser.add_argument("--command", metavar="NAME", help="only the calls of this command")
    parser.add_argument("--limit", type=int, default=100, metavar="N", help="at most N calls (default: 100)")
    actions = parser.add_mutually_exclusive_group()
    actions.add_argument("--run", action="store_true", help="make the calls due now, after confirmation")
    actions.add_argument("--cancel", action="store_true", help="delete the calls, after confirmation")
    add_noinput_argument(parser)


def run(options: dict[str, Any], output: Output) -> None:
    has_action, limit = options["run"] or options["cancel"], options["limit"]
    if has_action and not (options["ids"] or options["state"] or options["command"]):
        raise CommandError("No calls are selected. Pass their IDs, --state or --command.")
    if not 0 < limit <= MAX_LIMIT:
        raise CommandError(f"--limit is {limit}. Pass a number from 1 to {MAX_LIMIT}.")
    now = clock.wall_microseconds()  # only to mark overdue calls, which must work without a leader
    selected = _select(options, now)
    calls = [_describe(call, now) for call in selected.order_by(*ORDERING)[: limit + 1]]
    calls, has_more = calls[:limit], len(calls) > limit

    _show(calls, output, with_details=bool(options["ids"]))
    if has_more:
        output.line(f"These are only the first {limit:,} calls. Raise --limit to include more.", style="yellow")
    result: dict[str, Any] = {"calls": calls, "has_more": has_more}
    if has_action:
        result["due" if options["run"] else "cancelled"] = _run_or_cancel(selected, calls, options, output)
    output.result(result)


def _select(options: dict[str, Any], now: int) -> QuerySet[ScheduledCall]:
    calls = ScheduledCall.objects.using(load_settings().database)
    if options["ids"]:
        calls = calls.filter(pk__in=options["ids"])
        if missing := set(options["ids"]) - set(calls.values_list("pk", flat=True)):
            raise CommandError(
                f"No scheduled call has the ID {min(missing)}. It may have run or been cancelled. Nothing was changed. "
                "Run `manage.py raft scheduled` to list the calls."
            )
    if options["command"]:
        calls = calls.filter(command=options["command"])
    return in_state(calls, options["state"], now) if options["state"] else calls


def _describe(call: ScheduledCall, now: int) -> dict[str, Any]:
    failure = read_failure(bytes(call.failure)) if call.failure else None
    try:
        arguments = plain(named.plain(codec.decode_command(call.body).arguments))
    except msgspec.DecodeError:  # a newer release has stored the call
        arguments = None
    return {
        "id": call.pk,
        "command": call.command,
        "key": call.key,
        "arguments": arguments,
        "state": state_of(call, now),
        "run_after": utc(call.run_after),
        "failed_attempts": call.failed_attempts,
        "failed_at": utc(call.failed_at) if call.failed_at else None,
        "error": failure.name if failure else None,
        "message": failure.text if failure else None,
        "traceback": failure.traceback if failure else None,
    }


def _show(calls: list[dict[str, Any]], output: Output, *, with_details: bool) -> None:
    if not calls:
        output.line("no scheduled calls were found")
        return
    fields = ("command", "key", "state", "run_after", "failed_attempts", "error")
    rows = [(str(call["id"]), *(call[field] for field in fields)) for call in calls]
    output.show(table(("ID", *(field.replace("_", " ") for field in fields)), rows))
    if with_details:
        for call in calls:
            output.line(f"\n{call['command']} #{call['id']}, with the arguments {call['arguments']}", style="bold")
            if call["error"]:
                output.line(f"{call['error']}: {call['message']}\n{call['traceback']}".rstrip())


def _run_or_cancel(
    selected: QuerySet[ScheduledCall], calls: list[dict[str, Any]], options: dict[str, Any], output: Output
) -> int:
    """Return the number of calls that were changed."""
    if not calls:
        return 0
    # Other calls may come to match the options during the prompt.
    listed = selected.filter(pk__in=[call["id"] for call in calls])
    if options["run"]:
        confirm(output, f"Run {len(calls):,} call(s) now? That cannot be undone.", options)
        count = schedule_table.run_now(listed, cluster_time())
        output.line(f"{count:,} call(s) are now due", style="green")
    else:
        confirm(output, f"Cancel {len(calls):,} call(s)? They will never run.", options)
        count, _ = listed.delete()
        output.line(f"{count:,} call(s) were cancelled", style="green")
    if count < len(calls):
        output.line(f"{len(calls) - count:,} call(s) had already run, changed or been cancelled", style="yellow")
    return count
