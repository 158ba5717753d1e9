"""Decides what `raft move` does with each table, or why it must stop."""

from collections.abc import Collection, Iterator
from enum import Enum
from typing import NamedTuple

from django.db import DEFAULT_DB_ALIAS, connections
from django.db.models import Model

from raftlog.contrib.beside_default.moving import refusals
from raftlog.contrib.beside_default.moving.location import MoveDirection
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

    direction: MoveDirection
    moves: list[TableMove]
    conflicts: list[str]  # about the models that are not among `moves`, because rows could be lost

    def copied(self) -> list[type[Model]]:
        """Return the models whose rows or counters are copied."""
        return [move.model for move in self.moves if move.action is Action.COPY]


def models_to_move(direction: MoveDirection) -> list[type[Model]]:
    """Return the models of the target that have an old table, that wait for one, or on which the records disagree."""

    def is_unsettled(table: str) -> bool:
        return (
            direction.has_old_table(table)
            or direction.target.is_waiting(table)
            or bool(_disagreement(direction, table))
        )

    return [model for model in direction.routed_models() if is_unsettled(model._meta.db_table)]


def plan_move(direction: MoveDirection, models: list[type[Model]], kept: Collection[type[Model]]) -> Plan:
    """Decide what to do with each of these models. Those in `kept` keep their new rows."""
    plan = Plan(direction, [], [])
    for model in models:
        table, old_table = model._meta.db_table, direction.source.table_with_rows(model._meta.db_table)
        old_rows = count_rows(direction.source.alias, old_table) if old_table else 0
        new_rows = count_rows(direction.target.alias, table) if table in direction.target.tables else 0
        move = TableMove(model, Action.KEEP, old_rows, new_rows)
        if model in kept:
            plan.moves.append(move)
        elif conflict := _conflict(direction, move):
            keep = f"To continue with the rows in {direction.target.alias!r}, pass --keep {model._meta.label}"
            plan.conflicts.append(f"{conflict} {keep}")
        else:
            is_replaced = direction.target.is_waiting(table) or (old_rows and not new_rows)
            plan.moves.append(move._replace(action=Action.COPY) if is_replaced else move)
    return plan


def _conflict(direction: MoveDirection, move: TableMove) -> str:
    """Return why the move could lose rows that the project needs, or ""."""
    source, target = direction
    label = move.model._meta.label
    if disagreement := _disagreement(direction, move.table):
        return f"The databases disagree on {label}: {disagreement}. If one was restored, restore a later backup of it."
    if not source.table_with_rows(move.table):
        return (
            f"{source.alias!r} has no old table for {label} on this host. Run this command on the host that has the "
            "rows, or give a table whose name ends in _moved its former name."
        )
    if move.old_rows and move.new_rows and not target.is_waiting(move.table) and not _is_copied(direction, move):
        return (
            f"{label} has {move.new_rows:,} rows in {target.alias!r} that differ from its {move.old_rows:,} in "
            f"{source.alias!r}. To get the latter, save what you need of the former and delete them with "
            f"`.using({target.alias!r})`."
        )
    return ""


def _disagreement(direction: MoveDirection, table: str) -> str:
    """Describe how the records contradict each other or the tables, or return "".

    A move that only the database with the rows has recorded is in order, because 0.2.0 recorded none in `default`.
    """
    latest = direction.latest_move(table)
    if latest is None:
        return ""
    holder, other = direction if latest.has_arrived_in(direction.source.alias) else reversed(direction)
    if holder.records.number_of(table) < latest.number:
        is_renamed_back = other.table_with_rows(table) and not holder.table_with_rows(table)
        return "" if is_renamed_back else f"only {other.alias!r} records that its rows were moved to {holder.alias!r}"
    if holder is direction.target and holder.table_with_rows(table) and other.has_rows(table):
        return f"its rows were moved to {holder.alias!r}, but {other.alias!r} has some too"
    return ""


def _is_copied(direction: MoveDirection, move: TableMove) -> bool:
    """Return whether a script has copied exactly the old rows."""
    source, target = direction
    old_table = source.table_with_rows(move.table) or move.table
    if move.new_rows != move.old_rows or next(_reasons_against_reading(direction, move.model), None):
        return False
    rows = TableRows(move.model, source.alias, target.alias)
    try:
        return rows.digest(source.alias, old_table) == rows.digest(target.alias, move.table)
    except RefusedValue:
        return False


def _reasons_against_reading(direction: MoveDirection, model: type[Model]) -> Iterator[str]:
    if connections[DEFAULT_DB_ALIAS].vendor not in refusals.ENGINES:
        yield from refusals.of_engines(direction)
    else:
        yield from refusals.of_model(direction, model)
        yield from refusals.of_columns(direction, model)


def reasons_against(plan: Plan, *, is_dry_run: bool) -> list[str]:
    """Return what the move would break, apart from the definitions that losses.py finds.

    Only a dry run reads the values, because the move itself finds a refused one while it copies.
    """
    direction, reasons = plan.direction, list(plan.conflicts)
    for model in plan.copied():
        if unreadable := list(_reasons_against_reading(direction, model)):
            reasons += unreadable
        elif is_dry_run:
            reasons += list(refusals.of_values(direction, model)) or refusals.of_keys(direction, model, plan.copied())
    reasons += refusals.of_row_security(direction, [move.table for move in plan.moves])
    reasons += refusals.of_dependents(direction, [move.table for move in plan.moves])
    reasons += refusals.of_cascades(direction, plan.copied())
    return list(dict.fromkeys(reasons))
