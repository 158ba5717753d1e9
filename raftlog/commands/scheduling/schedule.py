"""`schedule()` and `cancel()` check their arguments, and change the table of scheduled calls (schedule_table.py)."""

import datetime
from typing import Any, Final

from django.conf import settings
from django.db import connections
from django.utils import timezone

from raftlog.apply.introspection import has_table, is_inside_transaction
from raftlog.apply.port import BackendPort
from raftlog.client import data_migrations
from raftlog.client.node_log import log_for
from raftlog.commands.context import EPOCH, time_of_call
from raftlog.commands.function import CommandFunction
from raftlog.commands.middleware.capturing import key_namespace
from raftlog.conf import current_settings
from raftlog.exceptions import InsideTransaction, InvalidArguments
from raftlog.exceptions.commands import NotMigrated
from raftlog.utils import clock

# `@command` is imported before the models can be.
lazy from raftlog.apply.metadata.tables import ScheduledCall
lazy from raftlog.commands.scheduling import schedule_table

MAX_KEY_LENGTH: Final = 200
_YEARS: Final = range(2, 9999)  # a time in these can be shown in every time zone
_MICROSECOND: Final = datetime.timedelta(microseconds=1)

type RunAfter = datetime.datetime | datetime.timedelta


def schedule(
    command: CommandFunction, arguments: dict[str, Any], run_after: RunAfter | None = None, key: str | None = None
) -> None:
    """Validate a call and store it for the leader to run. See Command.schedule() and Command.using()."""
    alias = current_settings().database
    body = command.encode(arguments, current_settings().max_command_bytes)
    if key is not None:
        _check_key(key)
    _refuse_other_transaction(alias, command.name)
    due_at = log_time_of(run_after or datetime.timedelta())
    _require_table(alias)
    schedule_table.store(alias, command.name, body, due_at, key, key_namespace())


def cancel(command: CommandFunction, key: str) -> bool:
    """Delete the command's waiting or failed call with this key. See Command.cancel()."""
    alias = current_settings().database
    _check_key(key)
    _refuse_other_transaction(alias, command.name)
    _require_table(alias)
    return schedule_table.cancel(alias, command.name, key, key_namespace())


def _require_table(alias: str) -> None:
    """Raise NotMigrated if a data migration schedules a call before the table of calls exists.

    On a new database, a data migration may run before raftlog's own. A failed query would hide any explanation.
    """
    running = data_migrations.running.get()
    if running is not None and not has_table(connections[alias], ScheduledCall._meta.db_table):
        raise NotMigrated(
            f"{running.migration} schedules a call, but DATABASES[{alias!r}] has no table for those yet. Add "
            '("raftlog", "0001_initial") to its dependencies, and let it run only on that database'
        )


def log_time_of(run_after: RunAfter) -> int:
    if isinstance(run_after, datetime.timedelta):
        run_after = EPOCH + cluster_time() * _MICROSECOND + run_after
    if not isinstance(run_after, datetime.datetime):
        raise InvalidArguments(f"run_after is {run_after!r}; pass a datetime or a timedelta")
    if run_after.year not in _YEARS:
        raise InvalidArguments(f"run_after is {run_after}; its year must be from {_YEARS[0]} to {_YEARS[-1]}")
    if timezone.is_naive(run_after):
        if settings.USE_TZ:
            raise InvalidArguments(f"run_after is {run_after}, which has no time zone; pass an aware datetime")
        run_after = timezone.make_aware(run_after)
    return (run_after - EPOCH) // _MICROSECOND


def cluster_time() -> int:
    """Return the cluster's present time, in microseconds since the epoch. Raises TransactionNotProposed."""
    alias = current_settings().database
    if not isinstance(connections[alias], BackendPort):  # a stock ENGINE, as in some projects' tests, has no cluster
        return clock.wall_microseconds()
    return time_of_call.get() or log_for(alias).cluster_time()


def _check_key(key: str) -> None:
    if not isinstance(key, str) or not 0 < len(key) <= MAX_KEY_LENGTH or not key.isprintable():
        raise InvalidArguments(f"schedule_key must be a str of 1 to {MAX_KEY_LENGTH} printable characters")


def _refuse_other_transaction(alias: str, name: str) -> None:
    """Raise InsideTransaction if a transaction is open on another database, but not on `alias`.

    The caller would expect the change to be rolled back together with that transaction.
    """
    if is_inside_transaction(connections[alias]):
        return
    for connection in connections.all(initialized_only=True):
        if is_inside_transaction(connection):
            raise InsideTransaction(
                f"{name}: scheduled calls are stored in DATABASES[{alias!r}], so they cannot commit together with this "
                f"thread's transaction on {connection.alias!r}. Use atomic(using={alias!r}), or on_commit()"
            )
