"""List schedules and scheduled calls, or run, cancel or pause some of them.

The list is read from this host's database. It has the failed calls first, and then the waiting ones as they are due.
A waiting call is `retrying` after a crash, a timeout or a leader that could not run it, and `overdue` from ten seconds
after its time. Pass IDs to see the arguments and tracebacks of those calls too. Secrets in them are hidden unless you
pass --show-secrets.

--run and --cancel apply to the calls that are listed, and require IDs, --state or --command.

The schedules of periodic commands come first, with their last outcomes and next times. With --schedule, --run makes an
additional call. --pause stops a schedule and cancels its waiting call, and after --resume it begins with its next time.
--reset lets a schedule begin again after the cluster's time was set back, or removes the record of one that no release
has any more.

examples:
  manage.py raft scheduled --state failed
  manage.py raft scheduled 17
  manage.py raft scheduled --cancel 17 18
  manage.py raft scheduled --run --state failed --command shop.expire
  manage.py raft scheduled --run --schedule shop.reset_quotas
  manage.py raft scheduled --pause --schedule shop.reset_quotas
"""

from typing import Any

from django.core.management.base import CommandError, CommandParser
from django.db.models import QuerySet

from raftlog.apply.metadata.tables import Schedule, ScheduledCall
from raftlog.commands.registry import registry
from raftlog.commands.scheduling import periodic, schedule_table
from raftlog.commands.scheduling.schedule import cluster_time
from raftlog.commands.scheduling.scheduled_states import ORDERING, STATES, in_state, state_of
from raftlog.conf import current_settings
from raftlog.management.confirm import add_noinput_argument, confirm
from raftlog.management.options import select_name
from raftlog.management.output import Output, table, utc
from raftlog.operations.inspection.entries import plain
from raftlog.operations.inspection.redacting_reader import redact_call
from raftlog.operations.inspection.scheduled_calls import describe_scheduled
from raftlog.utils import clock
from raftlog.utils.users import user_name

MAX_LIMIT = 10_000  # each ID is a parameter of the statement that runs or cancels the calls


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("ids", nargs="*", type=int, metavar="ID", help="only the calls with these IDs")
    parser.add_argument("--state", choices=STATES, help="only the calls in this state")
    parser.add_argument(
        "--command", metavar="NAME", help="only the calls of this command, such as shop.expire or expire"
    )
    parser.add_argument("--schedule", metavar="NAME", help="only the schedule of this periodic command")
    parser.add_argument("--limit", type=int, default=100, metavar="N", help="at most N calls (default: 100)")
    parser.add_argument("--show-secrets", action="store_true", help="also show passwords and tokens")
    actions = parser.add_mutually_exclusive_group()
    actions.add_argument("--run", action="store_true", help="make the calls due now, after confirmation")
    actions.add_argument("--cancel", action="store_true", help="delete the calls, after confirmation")
    actions.add_argument("--pause", action="store_true", help="pause the schedule, after confirmation")
    actions.add_argument("--resume", action="store_true", help="resume the schedule with its next time")
    actions.add_argument("--reset", action="store_true", help="restart the schedule, after confirmation")
    add_noinput_argument(parser)


def run(options: dict[str, Any], output: Output) -> None:
    if options["schedule"]:
        _handle_schedule(options, output)
    elif options["pause"] or options["resume"] or options["reset"]:
        raise CommandError("No schedule is selected. Pass its command's name with --schedule.")
    else:
        _handle_calls(options, output)


# Schedules


def _handle_schedule(options: dict[str, Any], output: Output) -> None:
    if options["ids"] or options["state"] or options["command"] or options["cancel"]:
        raise CommandError("--schedule can only be combined with --run, --pause, --resume or --reset.")
    name = _name_of_schedule(options["schedule"])
    records = Schedule.objects.using(current_settings().database).filter(pk=name)
    schedules = _list_schedules(records, output)
    if not schedules:
        absence = f"No leader has had a schedule of {name!r} yet."
        if any(options[action] for action in ("run", "pause", "resume", "reset")):
            raise CommandError(f"{absence} Nothing was done. Try again once a leader runs this host's release.")
        output.line(absence)
    if options["run"]:
        if schedules[0]["state"] == "undeclared":
            raise CommandError(f"{name!r} has no schedule in this host's release or the leader's. Nothing was run.")
        confirm(output, f"Run {name} now? That cannot be undone.", options)
        periodic.run_now(records.db, name, cluster_time())
        output.line(f"a call of {name} is now due", style="green")
    elif options["pause"]:
        confirm(output, f"Pause {name}? Its waiting call, and its times until it is resumed, will never run.", options)
        is_changed = periodic.pause(records, cluster_time(), f"{user_name()} on {current_settings().node_id}")
        output.line(f"the schedule of {name} {'is now' if is_changed else 'was already'} paused", style="green")
    elif options["resume"]:
        is_changed = periodic.resume(records, cluster_time())
        output.line(f"the schedule of {name} was {'resumed' if is_changed else 'not paused'}", style="green")
    elif options["reset"]:
        question = (
            f"Reset {name}, which deletes its calls and ends any pause? If the clock was set back, a time that has run "
            "may run again."
        )
        confirm(output, question, options)
        periodic.reset(records)
        output.line(f"the schedule of {name} was reset", style="green")
    output.result({"schedules": _describe_schedules(records)})


def _name_of_schedule(given: str) -> str:
    recorded = Schedule.objects.using(current_settings().database).values_list("pk", flat=True)
    declared = [name for name in registry.known() if (command := registry.get(name)) and command.cron]
    return select_name([*recorded, *declared], given, option="--schedule", kind="periodic command")


def _list_schedules(records: QuerySet[Schedule], output: Output) -> list[dict[str, Any]]:
    schedules = _describe_schedules(records)
    if schedules:
        headings = ("schedule", "cron", "state", "last outcome", "next time")
        output.show(table(headings, [_row_of_schedule(schedule) for schedule in schedules]))
    return schedules


def _describe_schedules(selected: QuerySet[Schedule]) -> list[dict[str, Any]]:
    records = selected.in_bulk()
    states = periodic.states(records, clock.wall_microseconds())
    return [_describe_schedule(records[name], states[name]) for name in sorted(records)]


def _describe_schedule(record: Schedule, state: periodic.State) -> dict[str, Any]:
    return {
        "command": record.command,
        "cron": record.expression or None,
        "time_zone": record.time_zone or None,
        "state": state,
        "paused_at": utc(record.paused_at) if record.paused_at else None,
        "paused_by": record.paused_by or None,
        "last_run_at": utc(record.last_run_at) if record.last_run_at else None,
        "last_error": record.last_error or None,
        "next_at": utc(record.next_at) if state in ("active", "held_back") else None,
    }


def _row_of_schedule(schedule: dict[str, Any]) -> tuple[Any, ...]:
    outcome = schedule["last_run_at"] and f"{schedule['last_error'] or 'succeeded'} at {schedule['last_run_at']}"
    cron = schedule["cron"] and f"{schedule['cron']} ({schedule['time_zone']})"
    state = schedule["state"].replace("_", " ")
    if schedule["paused_at"]:
        pause = "undeclared, paused" if state == "undeclared" else state
        state = f"{pause} by {schedule['paused_by'] or 'raftlog'} at {schedule['paused_at']}"
    return schedule["command"], cron, state, outcome, schedule["next_at"]


# Calls


def _handle_calls(options: dict[str, Any], output: Output) -> None:
    has_action, limit = options["run"] or options["cancel"], options["limit"]
    if has_action and not (options["ids"] or options["state"] or options["command"]):
        raise CommandError("No calls are selected. Pass their IDs, --state or --command.")
    if not 0 < limit <= MAX_LIMIT:
        raise CommandError(f"--limit is {limit}. Pass a number from 1 to {MAX_LIMIT}.")
    now = clock.wall_microseconds()  # only to mark overdue calls, which must work without a leader
    selected = _select(options, now)
    found = selected.order_by(*ORDERING)[: limit + 1]
    calls = [_describe(call, now, shows_secrets=options["show_secrets"]) for call in found]
    calls, has_more = calls[:limit], len(calls) > limit

    records = Schedule.objects.using(selected.db)
    is_filtered = options["ids"] or options["state"] or options["command"]
    schedules = [] if is_filtered else _list_schedules(records, output)
    _show(calls, output, with_details=bool(options["ids"]))
    if has_more:
        output.line(f"These are only the first {limit:,} calls. Raise --limit to include more.", style="yellow")
    result: dict[str, Any] = {"schedules": schedules, "calls": calls, "has_more": has_more}
    if has_action:
        result["due" if options["run"] else "cancelled"] = _run_or_cancel(selected, calls, options, output)
    output.result(result)


def _select(options: dict[str, Any], now: int) -> QuerySet[ScheduledCall]:
    calls = ScheduledCall.objects.using(current_settings().database)
    if options["ids"]:
        calls = calls.filter(pk__in=options["ids"])
        if missing := set(options["ids"]) - set(calls.values_list("pk", flat=True)):
            raise CommandError(
                f"No scheduled call has the ID {min(missing)}. It may have run or been cancelled. Nothing was changed. "
                "Run `manage.py raft scheduled` to list the calls."
            )
    if options["command"]:
        calls = calls.filter(command=_name_of_command(options["command"]))
    return in_state(calls, options["state"], now) if options["state"] else calls


def _name_of_command(given: str) -> str:
    calls = ScheduledCall.objects.using(current_settings().database)
    stored = calls.order_by().values_list("command", flat=True).distinct()
    recorded = Schedule.objects.using(calls.db).values_list("pk", flat=True)
    return select_name([*stored, *recorded, *registry.known()], given, option="--command", kind="command")


def _describe(call: ScheduledCall, now: int, *, shows_secrets: bool) -> dict[str, Any]:
    described = describe_scheduled(call)
    if not shows_secrets:
        redact_call(described)
    return {
        "id": call.pk,
        "command": call.command,
        "key": call.key,
        "arguments": plain(described["arguments"]),
        "state": state_of(call, now),
        "run_after": utc(call.run_after),
        "due_at": None if call.due_at is None else utc(call.due_at),
        "failed_attempts": call.failed_attempts,
        "failed_at": utc(call.failed_at) if call.failed_at else None,
        "error": described["exception"],
        "message": described["message"],
        "traceback": described["traceback"],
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
        count = schedule_table.cancel_all(listed)
        output.line(f"{count:,} call(s) were cancelled", style="green")
    if count < len(calls):
        output.line(f"{len(calls) - count:,} call(s) had already run, changed or been cancelled", style="yellow")
    return count
