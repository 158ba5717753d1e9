"""Stores scheduled calls, as rows of an ordinary replicated table (rule: scheduled calls).

The worker deletes a call's row in the same savepoint as the function's changes. The database therefore has either the
row or the call's effect, and a cancellation either deletes the row first or finds none.

The functions use the calling thread's connection. Times are microseconds since the epoch.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from math import inf
from typing import Final, NamedTuple

import msgspec
from django.db import connections, transaction
from django.db.models import QuerySet

from raftlog.apply.failures import read_failure
from raftlog.apply.metadata.tables import Schedule, ScheduledCall
from raftlog.commands.registry import registry
from raftlog.commands.values import codec
from raftlog.exceptions.database import DatabaseLocked
from raftlog.raft.consensus.entries import COMMAND, HEADER_BYTES, NO_SESSION, TRANSACTION, client_header, client_payload
from raftlog.raft.server.commands.calls import Call
from raftlog.utils import clock

# Seconds before each retry after a transient failure, an hour in all. Attempts are counted instead of the time since
# the first failure, so that neither an outage nor a wait for a lock uses any of them up.
RETRY_PAUSES: Final = (1, 2, 4, 8, 15, 30, 60, 180) + (300,) * 11

_TABLES: Final = tuple(model._meta.db_table.encode() for model in (Schedule, ScheduledCall))
_SCHEDULES_TABLE: Final = re.compile(rb"raftlog_schedule(?!dcall)")  # the calls' table has the same prefix


class DueRow(NamedTuple):
    command: str
    run_after: int
    call: Call


# Applications


def store(alias: str, command: str, body: bytes, run_after: int, key: str | None, namespace: str) -> None:
    """Add a call. The new call replaces the command's waiting or failed call with the same key, if there is one."""
    rows = ScheduledCall.objects.using(alias)
    row = ScheduledCall(command=command, key=key, namespace=namespace, body=body, run_after=run_after)
    if key is None:
        rows.bulk_create([row])
    else:
        replaced = ["body", "run_after", "failed_at", "failure", "failed_attempts"]
        rows.bulk_create(
            [row], update_conflicts=True, unique_fields=["command", "key", "namespace"], update_fields=replaced
        )


def cancel(alias: str, command: str, key: str, namespace: str) -> bool:
    """Delete the command's call with this key, and return whether there was one."""
    # On PostgreSQL, a DELETE that has waited for the running call does not see a successor with the same key.
    while not _delete(alias, "command = %s AND key = %s AND namespace = %s", command, key, namespace):
        if not ScheduledCall.objects.using(alias).filter(command=command, key=key, namespace=namespace).exists():
            return False
    return True


def _delete(alias: str, condition: str, *parameters: str | int) -> int:
    """Delete the calls that match an SQL condition, and return their number.

    QuerySet.delete() would run the project's signal receivers, which could make every scheduled call fail.
    """
    with connections[alias].cursor() as cursor:
        cursor.execute(f"DELETE FROM {ScheduledCall._meta.db_table} WHERE {condition}", parameters)
        return int(cursor.rowcount)


@contextmanager
def operator_transaction(alias: str) -> Iterator[None]:
    """Open an atomic() block that begins once the running call has ended.

    An operator is likely to act while a call runs. On SQLite, a transaction that had read first would conflict with
    that call, which may also outlast the `timeout`.
    """
    deadline = clock.monotonic() + registry.longest_time_limit()
    while True:
        try:
            block = _begin_writing(alias)
            break
        except DatabaseLocked:
            if connections[alias].in_atomic_block or clock.monotonic() > deadline:
                raise
    with block:
        yield


def _begin_writing(alias: str) -> ExitStack:
    with ExitStack() as block:
        block.enter_context(transaction.atomic(using=alias))
        _delete(alias, "id = 0")  # there is no such row, but any write takes the lock
        return block.pop_all()


def run_now(rows: QuerySet[ScheduledCall], now: int) -> int:
    """Make waiting or failed calls due, and return their number."""
    with operator_transaction(rows.db):
        # A schedule has only one waiting call, so its failed call gives way to a newer one, which runs instead.
        waiting = ScheduledCall.objects.using(rows.db).filter(due_at__isnull=False, failed_at=0)
        failed = rows.filter(due_at__isnull=False, failed_at__gt=0, command__in=waiting.values("command"))
        commands = list(failed.values_list("command", flat=True))
        for command in commands:
            _delete_failed_periodic(rows.db, command)
        due = rows.all() | waiting.filter(command__in=commands)
        return due.update(run_after=now, failed_at=0, failure=b"", failed_attempts=0)


def cancel_all(rows: QuerySet[ScheduledCall]) -> int:
    """Delete waiting or failed calls, and return their number."""
    with operator_transaction(rows.db):
        return rows.delete()[0]


def waiting_periodic(alias: str, command: str) -> QuerySet[ScheduledCall]:
    """Return the waiting call of the command's schedule, if it has one."""
    return ScheduledCall.objects.using(alias).filter(command=command, due_at__isnull=False, failed_at=0)


def delete_waiting_periodic(alias: str, command: str) -> None:
    _delete(alias, "command = %s AND due_at IS NOT NULL AND failed_at = 0", command)


def delete_periodic(alias: str, command: str) -> None:
    _delete(alias, "command = %s AND due_at IS NOT NULL", command)


def _delete_failed_periodic(alias: str, command: str) -> None:
    _delete(alias, "command = %s AND due_at IS NOT NULL AND failed_at > 0", command)


# The leader's scheduler


def may_change(payload: bytes) -> bool:
    """Return whether an entry may change the calls or the schedules. Every entry names the tables that it writes."""
    return payload[0] == TRANSACTION and any(table in payload for table in _TABLES)


def may_change_schedules(payload: bytes) -> bool:
    """Return whether an entry may change the schedules. Unlike may_change(), this ignores changes to calls."""
    return payload[0] == TRANSACTION and _SCHEDULES_TABLE.search(payload) is not None


def next_time(alias: str) -> float:
    """Return the time of the earliest waiting call, or inf."""
    earliest = _waiting(alias).values_list("run_after", flat=True).first()
    return inf if earliest is None else earliest


def due_calls(alias: str, log_time: int, limit: int) -> list[Call]:
    return [row.call for row in due_rows(alias, log_time, limit)]


def due_rows(
    alias: str, log_time: int, limit: int, excluded: Iterable[Call] = (), excluded_commands: Iterable[str] = ()
) -> list[DueRow]:
    """Return the earliest calls that are due. A call's sequence number is the key of the call's row."""
    keys = [client_header(call.payload).sequence for call in excluded]
    rows = _waiting(alias).filter(run_after__lte=log_time).exclude(pk__in=keys).exclude(command__in=excluded_commands)
    due = []
    for row in rows.values_list("pk", "command", "run_after", "body", "failure", "due_at", named=True)[:limit]:
        payload = client_payload(COMMAND, NO_SESSION, row.pk, 0, bytes(row.body))
        call = Call(payload, is_suspect=has_ended_leader(row.failure), due_at=row.due_at)
        due.append(DueRow(row.command, row.run_after, call))
    return due


def has_ended_leader(stored_failure: bytes) -> bool:
    try:
        return bool(stored_failure) and read_failure(bytes(stored_failure)).has_ended_leader
    except msgspec.DecodeError:  # a row that was edited by hand must not end the scheduler's thread
        return False


def _waiting(alias: str) -> QuerySet[ScheduledCall]:
    return ScheduledCall.objects.using(alias).filter(failed_at=0).order_by("run_after", "pk")


# The worker, inside its transaction


def lock_if_due(alias: str, call: Call, log_time: int) -> Call | None:
    """Lock the call's row, so that nobody cancels or replaces the call while it runs.

    Return the call, with the latest time of its schedule if it is periodic. Return None if the call has run, failed,
    or been cancelled or replaced since the scheduler has read the row.
    """
    with transaction.atomic(using=alias):  # the group must survive if the wait for the lock fails
        found = list(_row_of(alias, call).select_for_update().values_list("failed_at", "run_after", "body", "due_at"))
    for failed_at, run_after, body, due_at in found:
        if not failed_at and run_after <= log_time and bytes(body) == call.payload[HEADER_BYTES:]:
            return msgspec.structs.replace(call, due_at=due_at)
    return None


def remove(alias: str, call: Call, log_time: int) -> None:
    """Delete the row of a call that is about to run, in the savepoint that a failure rolls back."""
    _delete(alias, "id = %s", client_header(call.payload).sequence)
    _record_outcome(alias, call, log_time, "")


def record_failure(alias: str, call: Call, result: bytes, log_time: int) -> bytes:
    """Postpone the call after a transient failure, or mark it as failed. Return `result`, with any `retry_at`."""
    row, failure = _row_of(alias, call), read_failure(result)
    earlier_attempts, earlier_failure = row.values_list("failed_attempts", "failure").get()
    has_ended_leader_again = failure.has_ended_leader and has_ended_leader(earlier_failure)
    if failure.is_transient and earlier_attempts < len(RETRY_PAUSES) and not has_ended_leader_again:
        pause = max(RETRY_PAUSES) if failure.has_ended_leader else RETRY_PAUSES[earlier_attempts]
        retry_at = log_time + pause * 1_000_000
        result = msgspec.msgpack.encode(msgspec.structs.replace(failure, retry_at=retry_at))
        row.update(run_after=retry_at, failure=result, failed_attempts=earlier_attempts + 1)
    else:
        if call.due_at is not None:  # a schedule keeps only its latest failure
            _delete_failed_periodic(alias, command_of(call))
            if failure.has_ended_leader:  # the next time would end the next leader
                Schedule.objects.using(alias).filter(pk=command_of(call), paused_at=0).update(paused_at=log_time)
        row.update(failed_at=log_time, failure=result, failed_attempts=earlier_attempts + 1)
    _record_outcome(alias, call, log_time, failure.name)
    return result


def _record_outcome(alias: str, call: Call, log_time: int, error: str) -> None:
    if call.due_at is not None:
        Schedule.objects.using(alias).filter(pk=command_of(call)).update(last_run_at=log_time, last_error=error)


def command_of(call: Call) -> str:
    return codec.name_of_command(call.payload[HEADER_BYTES:])


def _row_of(alias: str, call: Call) -> QuerySet[ScheduledCall]:
    return ScheduledCall.objects.using(alias).filter(pk=client_header(call.payload).sequence)
