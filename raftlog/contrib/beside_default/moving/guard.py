"""Refuses the routed queries of a model whose rows are in the other database, so that no site serves the wrong table.

In the usual case, this host's copy of the replicated database shows that all is well. A replicated model then needs no
connection to `default`, and a local one needs no node.
"""

from collections.abc import Callable
from typing import Final

from django.apps import apps
from django.core.exceptions import SynchronousOnlyOperation
from django.db import DEFAULT_DB_ALIAS, OperationalError, router
from django.db.models import Model
from django.utils.asyncio import async_unsafe

from raftlog.client.routing import is_routing_only, routing_only
from raftlog.conf import current_settings
from raftlog.conf.platforms import IS_WINDOWS
from raftlog.contrib.beside_default.moving.location import DatabaseView, LocalCopy, MoveDirection
from raftlog.contrib.beside_default.moving.tables import is_movable
from raftlog.django_internals.testing import is_testing
from raftlog.exceptions.commands import NotMoved

type IsReplicated = Callable[[type[Model]], bool]

# Each process asks once. A later move renames the table, so this process's queries then fail by themselves.
_usable: Final[set[type[Model]]] = set()


def refuse_unmoved(model: type[Model], is_replicated: IsReplicated) -> None:
    """Raise NotMoved if a table of this model waits for `raft move`."""
    if model in _usable or is_routing_only.get() or not apps.ready or is_testing():
        return
    is_current = getattr(model._meta, "apps", None) is apps  # not a migration's, or DatabaseCache's imitation of one
    replicated = current_settings().database
    if not is_current or replicated == DEFAULT_DB_ALIAS or IS_WINDOWS:
        return
    direction = _direction_to(replicated if is_replicated(model) else DEFAULT_DB_ALIAS)
    try:
        waiting = _waiting_tables(model, direction, is_replicated)
    except SynchronousOnlyOperation:  # the query itself runs in a thread, and asks the router again
        return
    if waiting:
        raise NotMoved(_describe(model, waiting[0], direction))
    if waiting is not None:
        _usable.add(model)


def _direction_to(alias: str) -> MoveDirection:
    """Return the direction to this alias. A local model must not need a leader."""
    return MoveDirection.to(alias, LocalCopy if alias == DEFAULT_DB_ALIAS else DatabaseView)


def _describe(model: type[Model], table: str, direction: MoveDirection) -> str:
    source, target = direction
    routing = f"The router sends {model._meta.label} to {target.alias!r}"
    latest = target.records.finished.get(table)
    if latest is not None and latest.has_arrived_in(source.alias):
        return (
            f"{routing}, but {table} has been moved from there to {source.alias!r}. If this process has the release "
            "from before that move, restart it with the new release, which the nodes need too. Only if you want to "
            "move the rows back, run `manage.py raft move`."
        )
    return (
        f"{routing}, but the rows of {table} have not been moved there from {source.alias!r}. Run "
        "`manage.py raft move`."
    )


@async_unsafe
def _waiting_tables(model: type[Model], direction: MoveDirection, is_replicated: IsReplicated) -> list[str] | None:
    """Return the model's tables that are waiting for `raft move`.

    Return None if neither database can tell, and the model is read from a third one.
    """
    if not (tables := _tables_of(model)):
        return []
    copy = LocalCopy(current_settings().database)
    if copy.tables:
        _usable.update(each for each in _all_models() if _is_settled(copy, each, is_here=is_replicated(each)))
    elif not is_replicated(model):
        try:
            recorded = direction.target.records.tables()
        except OperationalError:
            if _is_read_from_default(model):
                raise
            return None
        _usable.update(
            each for each in _all_models() if not is_replicated(each) and recorded.isdisjoint(_tables_of(each))
        )
    return [] if model in _usable else [table for table in tables if _must_wait(direction, table)]


def _is_read_from_default(model: type[Model]) -> bool:
    with routing_only():
        return router.db_for_read(model) == DEFAULT_DB_ALIAS


def _all_models() -> list[type[Model]]:
    return apps.get_models(include_auto_created=True)


def _tables_of(model: type[Model]) -> list[str]:
    return [each._meta.db_table for each in (model, *model._meta.get_parent_list()) if is_movable(each)]


def _is_settled(copy: LocalCopy, model: type[Model], *, is_here: bool) -> bool:
    """Return whether the copy leaves no doubt that the model's rows are in it or, unless `is_here`, have never been.

    A stale copy is good enough, because `migrate` marks a new table as waiting before it creates that table, and a move
    renames the old table before it fills the new one.
    """
    tables, recorded = _tables_of(model), copy.records
    if not is_here:
        return not any(
            table in copy.tables or table in recorded.finished or table in recorded.leaving for table in tables
        )
    return all(
        table in copy.tables and table not in recorded.waiting and not _has_left(copy, table) for table in tables
    )


def _has_left(database: DatabaseView, table: str) -> bool:
    latest = database.records.finished.get(table)
    return table in database.records.leaving or (latest is not None and not latest.has_arrived_in(database.alias))


def _must_wait(direction: MoveDirection, table: str) -> bool:
    source, target = direction
    if target.is_waiting(table) or table in target.records.leaving:
        return True
    has_left = _has_left(target, table)
    if source.alias == DEFAULT_DB_ALIAS and table in target.tables and not has_left:
        return False
    return direction.database_with_rows(table) is source or (
        has_left and not source.tables
    )  # the source may be unreadable
