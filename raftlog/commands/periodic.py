"""Turns the due times of periodic commands into scheduled calls (rule: periodic commands).

The code declares each schedule. Its row in the table `raftlog_schedule` only records how far the schedule has come.
The functions use the calling thread's connection. Times are microseconds since the epoch.
"""

from __future__ import annotations

from math import inf
from typing import Final, Literal

from django.db import connections, transaction
from django.db.models import QuerySet

from raftlog.apply.metadata.tables import Schedule, ScheduledCall
from raftlog.commands import codec, schedule_table
from raftlog.commands.cron import Cron
from raftlog.commands.registry import registry
from raftlog.raft.consensus.entries import COMMAND, NO_SESSION, client_payload
from raftlog.raft.server.calls import Call

HELD_BACK_AFTER: Final = 600  # seconds by which a schedule may be ahead of the cluster's time without a warning

# Asks the worker for advance(). No row has this key. With `attempts`, it gets a batch to itself, so that an error
# cannot be taken for that of another call.
ADVANCE: Final = Call(
    client_payload(COMMAND, NO_SESSION, 0, 0, codec.encode_command("raftlog.advance_schedules", {})), attempts=1
)

State = Literal["active", "suspended", "held_back", "undeclared"]


# The leader's scheduler and worker


def next_time(alias: str) -> float:
    """Return the time from which advance() has something to do, or inf."""
    return min((_next_time_of(record, cron) for _, cron, record in _declared(alias)), default=inf)


def advance(alias: str, now: int) -> None:
    """Record this release's new and changed schedules, and store a call for each one that is due."""
    with transaction.atomic(using=alias):
        for command, cron, record in _declared(alias):
            if _next_time_of(record, cron) <= now:
                _advance(alias, command, cron, now)


def _declared(alias: str) -> list[tuple[str, Cron, Schedule | None]]:
    schedules = registry.schedules()
    records = Schedule.objects.using(alias).in_bulk(schedules)  # without schedules, this makes no query
    return [(command, cron, records.get(command)) for command, cron in schedules.items()]


def _next_time_of(record: Schedule | None, cron: Cron) -> int:
    if record is None or (record.expression, record.time_zone) != (cron.expression, cron.time_zone):
        return 0
    return record.next_at


def _advance(alias: str, command: str, cron: Cron, now: int) -> None:
    records = Schedule.objects.using(alias)
    record = records.select_for_update().filter(pk=command).first()
    # A new or changed expression begins with its next time, unless the former one has missed a time.
    if record is not None and record.next_at <= now:
        due_at = cron.latest_between(record.advanced_to, now)
        if due_at is not None:
            _store_call(alias, command, due_at, now)
    advanced_to = max(now, record.advanced_to) if record else now
    fields = {
        "expression": cron.expression,
        "time_zone": cron.time_zone,
        "advanced_to": advanced_to,
        "next_at": cron.next_after(advanced_to),
    }
    if not records.filter(pk=command).update(**fields):
        records.bulk_create([Schedule(command=command, **fields)])  # save() would run the project's signal receivers


def _store_call(alias: str, command: str, due_at: int, now: int) -> None:
    """A waiting call takes over the newer time. It keeps its row and its body, and so its mark as a suspect call."""
    calls = list(schedule_table.periodic_calls(alias, command).select_for_update())
    if any(map(_suspends, calls)):
        return
    waiting = next((call for call in calls if not call.failed_at), None)
    if waiting is None:
        ScheduledCall.objects.using(alias).bulk_create([_new_call(command, due_at, now)])
        return
    row = ScheduledCall.objects.using(alias).filter(pk=waiting.pk)
    if schedule_table.has_ended_leader(waiting.failure):  # its pause and its failure protect the next leader
        row.update(due_at=due_at)
    else:
        row.update(due_at=due_at, run_after=min(waiting.run_after, now), failure=b"", failed_attempts=0)


def _new_call(command: str, due_at: int, now: int) -> ScheduledCall:
    return ScheduledCall(command=command, body=codec.encode_command(command, {}), run_after=now, due_at=due_at)


def _suspends(call: ScheduledCall) -> bool:
    return bool(call.failed_at) and schedule_table.has_ended_leader(call.failure)


# The status, the admin and `raft scheduled`


def state_of(alias: str, record: Schedule, now: int) -> State:
    """A schedule is undeclared if this process's release lacks it."""
    if record.command not in registry.schedules():
        return "undeclared"
    if any(map(_suspends, schedule_table.periodic_calls(alias, record.command))):
        return "suspended"
    return "held_back" if record.advanced_to > now + HELD_BACK_AFTER * 1_000_000 else "active"


def states(alias: str, now: int) -> dict[str, State]:
    """Return the state of each recorded schedule of this release."""
    return {command: state_of(alias, record, now) for command, _, record in _declared(alias) if record}


def run_now(alias: str, command: str, now: int) -> None:
    """Make the schedule's waiting or suspended call due, or else store an additional call."""
    with transaction.atomic(using=alias):
        calls = schedule_table.periodic_calls(alias, command)
        pending = [call.pk for call in calls if not call.failed_at or _suspends(call)]
        if not schedule_table.run_now(calls.filter(pk__in=pending), now):
            calls.bulk_create([_new_call(command, now, now)], ignore_conflicts=True)


def reset(records: QuerySet[Schedule]) -> int:
    """Delete schedules' records and calls, and return their number. The leader takes them for new ones."""
    with transaction.atomic(using=records.db), connections[records.db].cursor() as cursor:
        commands = list(records.values_list("pk", flat=True))
        for command in commands:
            schedule_table.delete_periodic(records.db, command)
            cursor.execute(f"DELETE FROM {Schedule._meta.db_table} WHERE command = %s", [command])
    return len(commands)
