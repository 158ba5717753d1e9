"""Turns the due times of periodic commands into scheduled calls (rule: periodic commands).

The code declares each schedule. Its row in the table `raftlog_schedule` records how far the schedule has come, and any
pause. The functions use the calling thread's connection. Times are microseconds since the epoch.
"""

from collections.abc import Mapping
from math import inf
from typing import Final, Literal

from django.db import connections, transaction
from django.db.models import QuerySet

from raftlog.apply.metadata.tables import Schedule, ScheduledCall
from raftlog.commands.cron import NEVER, Cron, parse_cron
from raftlog.commands.registry import registry
from raftlog.commands.scheduling import schedule_table
from raftlog.commands.values import codec
from raftlog.raft.consensus.entries import COMMAND, HEADER_BYTES, NO_SESSION, client_payload
from raftlog.raft.server.commands.calls import Call

HELD_BACK_AFTER: Final = 600  # seconds by which a schedule may be ahead of the cluster's time without a warning

# The key of the request for advance(). No row of a scheduled call has it.
ADVANCE_KEY: Final = Call(client_payload(COMMAND, NO_SESSION, 0, 0, b"")).key

type Schedules = Mapping[str, Cron]  # by the names of their commands
type State = Literal["active", "paused", "suspended", "held_back", "undeclared"]


# The leader's scheduler and worker


def read_records(alias: str) -> dict[str, Schedule]:
    """Return all rows, by the names of their commands."""
    return Schedule.objects.using(alias).in_bulk()


def next_time(records: Mapping[str, Schedule], schedules: Schedules) -> float:
    """Return the time from which advance() has something to do, or inf."""
    return min((_next_time_of(records.get(name), schedules.get(name)) for name in {*records, *schedules}), default=inf)


def advance_request(schedules: Schedules) -> Call:
    """Return the call that asks the command worker to run advance().

    It carries the node's schedules, so that the node and the worker cannot disagree.
    """
    declarations = {command: _declaration_of(cron) for command, cron in schedules.items()}
    payload = client_payload(COMMAND, NO_SESSION, 0, 0, codec.encode_command("raftlog.advance_schedules", declarations))
    return Call(payload, runs_alone=True)


def schedules_of(request: Call) -> Schedules:
    """Return the schedules that a call from advance_request() carries."""
    declarations = codec.decode_command(request.payload[HEADER_BYTES:]).arguments
    return {command: parse_cron(*declaration) for command, declaration in declarations.items()}


def advance(alias: str, now: int, schedules: Schedules) -> None:
    """Record the new, changed and removed schedules, and store a call for each of the others that is due."""
    with transaction.atomic(using=alias):
        records = read_records(alias)
        for command in sorted({*records, *schedules}):
            if _next_time_of(records.get(command), schedules.get(command)) <= now:
                _advance(alias, command, schedules.get(command), now)


def _declaration_of(cron: Cron | None) -> tuple[str, str]:
    """Return a schedule's expression and time zone.

    A removed schedule has an empty expression, so that one which is declared again counts as changed.
    """
    return (cron.expression, cron.time_zone) if cron else ("", "")


def _is_unchanged(record: Schedule, cron: Cron | None) -> bool:
    return (record.expression, record.time_zone) == _declaration_of(cron)


def _next_time_of(record: Schedule | None, cron: Cron | None) -> float:
    if record is None or not _is_unchanged(record, cron):
        return 0
    return inf if record.paused_at or cron is None else record.next_at


def _advance(alias: str, command: str, cron: Cron | None, now: int) -> None:
    records = Schedule.objects.using(alias)
    record = records.select_for_update().filter(pk=command).first()
    if record is None or cron is None or not _is_unchanged(record, cron):  # it begins with its next time
        schedule_table.delete_waiting_periodic(alias, command)
    elif not record.paused_at and (due_at := cron.latest_between(record.advanced_to, now)) is not None:
        _store_call(alias, command, due_at, now)
    expression, time_zone = _declaration_of(cron)
    fields = {"expression": expression, "time_zone": time_zone, **_progress(record, cron, now)}
    if not records.filter(pk=command).update(**fields):
        records.bulk_create([Schedule(command=command, **fields)])  # save() would run the project's signal receivers


def _progress(record: Schedule | None, cron: Cron | None, now: int) -> dict[str, int]:
    """Return `advanced_to` and `next_at` for a schedule whose calls up to `now` are all accounted for."""
    advanced_to = max(now, record.advanced_to) if record else now
    return {"advanced_to": advanced_to, "next_at": cron.next_after(advanced_to) if cron else NEVER}


def _store_call(alias: str, command: str, due_at: int, now: int) -> None:
    """Store a call of a periodic command, or move its waiting call to `due_at`.

    A waiting call keeps its attempts, its next retry and its mark as a suspect.
    """
    if not schedule_table.waiting_periodic(alias, command).update(due_at=due_at):
        ScheduledCall.objects.using(alias).bulk_create([_new_call(command, due_at, now)])


def _new_call(command: str, due_at: int, now: int) -> ScheduledCall:
    return ScheduledCall(command=command, body=codec.encode_command(command, {}), run_after=now, due_at=due_at)


# The status, the admin and `raft scheduled`


def states(records: Mapping[str, Schedule], now: int) -> dict[str, State]:
    """Return the state of each recorded schedule. It is undeclared if this process's release lacks it."""
    schedules = registry.schedules()
    return {name: _state_of(record, now) if name in schedules else "undeclared" for name, record in records.items()}


def _state_of(record: Schedule, now: int) -> State:
    if not record.expression:  # the leader's release lacks it
        return "undeclared"
    if record.paused_at:
        return "paused" if record.paused_by else "suspended"
    return "held_back" if record.advanced_to > now + HELD_BACK_AFTER * 1_000_000 else "active"


def run_now(alias: str, command: str, now: int) -> None:
    """Make the schedule's waiting call due, or else store an additional call. A paused schedule stays paused."""
    with schedule_table.operator_transaction(alias):
        waiting = schedule_table.waiting_periodic(alias, command)
        if not schedule_table.run_now(waiting, now):
            waiting.bulk_create([_new_call(command, now, now)], ignore_conflicts=True)


def pause(records: QuerySet[Schedule], now: int, user: str) -> int:
    """Pause those schedules that are not paused yet, cancel their waiting calls, and return their number."""
    with schedule_table.operator_transaction(records.db):
        commands = list(records.filter(paused_at=0).select_for_update().values_list("pk", flat=True))
        for command in commands:
            schedule_table.delete_waiting_periodic(records.db, command)
        return records.filter(pk__in=commands).update(paused_at=now, paused_by=user)


def resume(records: QuerySet[Schedule], now: int) -> int:
    """Let those schedules that are paused begin with their next time, and return their number."""
    with schedule_table.operator_transaction(records.db):
        paused = list(records.filter(paused_at__gt=0).select_for_update())
        for record in paused:
            cron = parse_cron(record.expression, record.time_zone) if record.expression else None
            records.filter(pk=record.pk).update(paused_at=0, paused_by="", **_progress(record, cron, now))
    return len(paused)


def reset(records: QuerySet[Schedule]) -> int:
    """Delete schedules' records and calls, and return their number. The leader takes them for new ones."""
    with schedule_table.operator_transaction(records.db), connections[records.db].cursor() as cursor:
        commands = list(records.values_list("pk", flat=True))
        for command in commands:
            schedule_table.delete_periodic(records.db, command)
            cursor.execute(f"DELETE FROM {Schedule._meta.db_table} WHERE command = %s", [command])
    return len(commands)
