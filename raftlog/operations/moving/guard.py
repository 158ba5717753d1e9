"""Refuses the routed queries of a model whose rows are still in `default`, so that no site serves the empty table."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from django.apps import apps
from django.core.exceptions import SynchronousOnlyOperation
from django.db import DEFAULT_DB_ALIAS, DatabaseError, connections
from django.db.models import Model
from django.utils.asyncio import async_unsafe

from raftlog.apply.administration import administration_of
from raftlog.conf.platforms import IS_WINDOWS
from raftlog.django_internals.testing import is_testing
from raftlog.exceptions.commands import NotMoved
from raftlog.operations.moving import records
from raftlog.operations.moving.tables import is_movable, tables_of, tables_of_default

_is_suspended: Final = ContextVar("raftlog_move_guard_is_suspended", default=False)
_usable: Final[set[type[Model]]] = set()  # no table begins to wait again, so each process asks once


@contextmanager
def suspended() -> Iterator[None]:
    """For migrations, and for the system checks, which ask the router without a query."""
    with _is_suspended.set(True):
        yield


def refuse_unmoved(model: type[Model], alias: str) -> None:
    """Raise NotMoved if a table of this replicated model waits for `raft move`."""
    if model in _usable or _is_suspended.get() or not apps.ready or is_testing():
        return
    is_current = getattr(model._meta, "apps", None) is apps  # not a migration's, or DatabaseCache's imitation of one
    if not is_current or alias == DEFAULT_DB_ALIAS or IS_WINDOWS:
        return
    try:
        waiting = _waiting_tables(model, alias)
    except SynchronousOnlyOperation:  # the query itself runs in a thread, and asks the router again
        return
    if waiting:
        raise NotMoved(
            f"{model._meta.label} is now replicated in {alias!r}, but the rows of {waiting[0]} have not been moved "
            "there from 'default'. Run `manage.py raft move`."
        )
    _usable.add(model)


@async_unsafe
def _waiting_tables(model: type[Model], alias: str) -> list[str]:
    if tables := _tables_of(model):
        _usable.update(_usable_by_local_copy(alias))
    return [] if model in _usable else [table for table in tables if _is_waiting(alias, table)]


def _tables_of(model: type[Model]) -> list[str]:
    return [each._meta.db_table for each in (model, *model._meta.get_parent_list()) if is_movable(each)]


def _usable_by_local_copy(alias: str) -> list[type[Model]]:
    """Use a separate connection, which needs no leader and leaves the caller's transaction as it is.

    A stale copy is good enough, because `migrate` records that a table waits before it creates that table.
    """
    administration = administration_of(connections[alias])
    try:
        with administration.querying() as query:
            tables = {name for _, name in administration.project_tables(query)}
            names = query(f"SELECT name FROM django_migrations WHERE app = '{records.APP}'")
    except DatabaseError:  # _is_waiting() decides, or raises what the query would
        return []
    tables -= {record.table for (name,) in names if (record := records.Record.parse(name)).state == records.WAITING}
    return [model for model in apps.get_models(include_auto_created=True) if tables.issuperset(_tables_of(model))]


def _is_waiting(alias: str, table: str) -> bool:
    if record := records.read(alias).get(table):
        return records.is_waiting(alias, table, record)
    return table not in tables_of(alias) and table in tables_of_default(alias)
