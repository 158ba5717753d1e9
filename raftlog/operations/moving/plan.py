"""Decides what `raft move` does with each old table, or refuses if rows would be lost."""

from collections.abc import Collection
from enum import Enum
from typing import NamedTuple

from django.core.management.base import CommandError
from django.db import DEFAULT_DB_ALIAS
from django.db.models import Model

from raftlog.operations.moving import records
from raftlog.operations.moving.records import MOVED, Record
from raftlog.operations.moving.rows import TableRows
from raftlog.operations.moving.tables import columns_of, count_rows, labels_of, tables_of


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


def plan_move(alias: str, models: list[type[Model]], kept: Collection[type[Model]]) -> list[TableMove]:
    """Plan for models that have an old table, and keep the new rows of those in `kept`. Raises CommandError."""
    recorded, existing = records.read(alias), tables_of(alias)
    moves, conflicts = [], []
    for model in models:
        table = model._meta.db_table
        old_rows, new_rows = count_rows(DEFAULT_DB_ALIAS, table), count_rows(alias, table) if table in existing else 0
        move = TableMove(model, Action.KEEP, old_rows, new_rows)
        action = Action.KEEP if model in kept else _safe_action(alias, move, recorded.get(table))
        if action is None:
            conflicts.append(move)
        else:
            moves.append(move._replace(action=action))
    if conflicts:
        raise CommandError(_describe_conflicts(alias, conflicts))
    return moves


def _safe_action(alias: str, move: TableMove, record: Record | None) -> Action | None:
    """Return None if each table has rows that the project may still need."""
    if move.new_rows and record is not None and records.has_only_seeded_rows(alias, record):
        return _copy(move)
    if not move.old_rows:
        return Action.KEEP
    if not _differing_columns(move) and _is_copied(alias, move, record):
        return Action.KEEP
    return None if move.new_rows else _copy(move)


def _is_copied(alias: str, move: TableMove, record: Record | None) -> bool:
    """Return whether an interrupted run or a script has copied exactly these old rows."""
    rows, copies = TableRows(move.model, alias), set()
    if record is not None and record.state == MOVED:
        copies.add(record.digest)
    if move.new_rows == move.old_rows:
        copies.add(rows.digest(alias))
    return bool(copies) and rows.digest(DEFAULT_DB_ALIAS) in copies


def _copy(move: TableMove) -> Action:
    if move.old_rows and (differing := _differing_columns(move)):
        raise CommandError(
            f"The table {move.table} in 'default' differs from {move.model._meta.label} in these columns: "
            f"{', '.join(differing)}. Alter that table to match the model, for example in `manage.py dbshell`, and "
            "run this command again. Nothing was changed."
        )
    return Action.COPY


def _differing_columns(move: TableMove) -> list[str]:
    own = {str(field.column) for field in move.model._meta.local_concrete_fields}
    return sorted(columns_of(DEFAULT_DB_ALIAS, move.table).symmetric_difference(own))


def _describe_conflicts(alias: str, conflicts: list[TableMove]) -> str:
    lines = [
        f"  {move.model._meta.label}: {move.new_rows:,} in {alias!r}, {move.old_rows:,} in 'default'"
        for move in conflicts
    ]
    labels = labels_of(move.model for move in conflicts).replace(",", "")
    return "\n".join(
        [
            f"These models already have rows in {alias!r} that differ from the old ones, so nothing was changed:",
            *lines,
            f"To keep those rows and copy none of the old ones, pass --keep {labels}",
            f"To get the old rows instead, save what you need of the new ones, delete them with `.using({alias!r})`, "
            "and run this command again.",
        ]
    )
