"""Decides what `raft move` does with each table, or why it must stop."""

from collections.abc import Collection, Iterator
from enum import Enum
from typing import NamedTuple

from django.db import DEFAULT_DB_ALIAS, connections
from django.db.models import Model

from raftlog.contrib.beside_default.moving import refusals, rules
from raftlog.contrib.beside_default.moving.location import Route
from raftlog.contrib.beside_default.moving.rows import RefusedValue, TableRows
from raftlog.contrib.beside_default.moving.tables import count_rows


class Action(Enum):
    COPY = "copy"  # replace the rows of the new table, which only migrations have written
    KEEP = "keep"  # leave the rows of the new table as they are


class TableMove(NamedTuple):
    model: type[Model]
    action: Action
    old_rows: int
    new_rows: int

    @property
    def table(self) -> str:
        return self.model._meta.db_table


class Plan(NamedTuple):
    """The moves in one direction."""

    route: Route
    moves: list[TableMove]
    conflicts: list[str]  # about the models that are not among `moves`, because rows could be lost

    def copied(self) -> list[type[Model]]:
        """Return the models whose rows or counters are copied."""
        return [move.model for move in self.moves if move.action is Action.COPY]


def models_to_move(route: Route) -> list[type[Model]]:
    """Return the models of the target that have an old table, that wait for one, or on which the records disagree."""

    def is_unsettled(table: str) -> bool:
        return route.has_old_table(table) or route.target.is_waiting(table) or bool(_disagreement(route, table))

    return [model for model in route.routed_models() if is_unsettled(model._meta.db_table)]


def plan_move(route: Route, models: list[type[Model]], kept: Collection[type[Model]]) -> Plan:
    """Plan for these models, and keep the new rows of those in `kept`."""
    plan = Plan(route, [], [])
    for model in models:
        table, old_table = model._meta.db_table, route.source.table_with_rows(model._meta.db_table)
        old_rows = count_rows(route.source.alias, old_table) if old_table else 0
        new_rows = count_rows(route.target.alias, table) if table in route.target.tables else 0
        move = TableMove(model, Action.KEEP, old_rows, new_rows)
        if model in kept:
            plan.moves.append(move)
        elif conflict := _conflict(route, move):
            keep = f"To continue with the rows in {route.target.alias!r}, pass --keep {model._meta.label}"
            plan.conflicts.append(f"{conflict} {keep}")
        else:
            is_replaced = route.target.is_waiting(table) or (old_rows and not new_rows)
            plan.moves.append(move._replace(action=Action.COPY) if is_replaced else move)
    return plan


def _conflict(route: Route, move: TableMove) -> str:
    """Return why the move could lose rows that the project needs, or ""."""
    source, target = route
    label = move.model._meta.label
    if disagreement := _disagreement(route, move.table):
        return f"The databases disagree on {label}: {disagreement}. If one was restored, restore a later backup of it."
    if not source.table_with_rows(move.table):
        return (
            f"{source.alias!r} has no old table for {label} on this host. Run this command on the host that has the "
            "rows, or give a table whose name ends in _moved its former name."
        )
    if move.old_rows and move.new_rows and not target.is_waiting(move.table) and not _is_copied(route, move):
        return (
            f"{label} has {move.new_rows:,} rows in {target.alias!r} that differ from its {move.old_rows:,} in "
            f"{source.alias!r}. To get the latter, save what you need of the former and delete them with "
            f"`.using({target.alias!r})`."
        )
    return ""


def _disagreement(route: Route, table: str) -> str:
    """Describe how the records contradict each other or the tables, or return "".

    A move that only the database with the rows has recorded is in order, because 0.2.0 recorded none in `default`.
    """
    latest = route.latest_move(table)
    if latest is None:
        return ""
    holder, other = route if latest.has_arrived_in(route.source.alias) else reversed(route)
    if holder.records.number_of(table) < latest.number:
        is_renamed_back = other.table_with_rows(table) and not holder.table_with_rows(table)
        return "" if is_renamed_back else f"only {other.alias!r} records that its rows were moved to {holder.alias!r}"
    if holder is route.target and holder.table_with_rows(table) and other.has_rows(table):
        return f"its rows were moved to {holder.alias!r}, but {other.alias!r} has some too"
    return ""


def _is_copied(route: Route, move: TableMove) -> bool:
    """Return whether a script has copied exactly the old rows."""
    source, target = route
    old_table = source.table_with_rows(move.table) or move.table
    if move.new_rows != move.old_rows or next(_reasons_against_reading(route, move.model), None):
        return False
    rows = TableRows(move.model, source.alias, target.alias)
    try:
        return rows.digest(source.alias, old_table) == rows.digest(target.alias, move.table)
    except RefusedValue:
        return False


def _reasons_against_reading(route: Route, model: type[Model]) -> Iterator[str]:
    if connections[DEFAULT_DB_ALIAS].vendor not in refusals.ENGINES:
        yield from refusals.of_engines(route)
    else:
        yield from refusals.of_model(route, model)
        yield from refusals.of_columns(route, model)


def reasons_against(plan: Plan, *, is_dry_run: bool) -> list[str]:
    """Return what the move would lose or break. The move itself finds a refused value while it copies."""
    route, reasons = plan.route, list(plan.conflicts)
    for model in plan.copied():
        if unreadable := list(_reasons_against_reading(route, model)):
            reasons += unreadable
        elif is_dry_run:
            reasons += list(refusals.of_values(route, model)) or refusals.of_keys(route, model, plan.copied())
            reasons += rules.missing_after_migrate(route, model)
        else:
            reasons += rules.missing(route, model)
    reasons += refusals.of_dependents(route, [move.table for move in plan.moves])
    reasons += refusals.of_cascades(route, plan.copied())
    return list(dict.fromkeys(reasons))
