"""Carries out a plan of `raft move`, in three transactions (rule: moving models).

1. The source renames the old tables, and records that they are leaving.
2. The target stores the rows, and records the move as finished.
3. The source records that too.

After an interruption, the records tell which steps remain.
"""

from collections.abc import Callable, Collection
from typing import Final

from django.apps.registry import Apps
from django.core.management.base import CommandError
from django.db import DEFAULT_DB_ALIAS, IntegrityError, connections, transaction
from django.db.models import Model

from raftlog.conf import current_settings
from raftlog.contrib.beside_default.moving import new_tables, old_tables, permissions, records
from raftlog.contrib.beside_default.moving.digest import Digest
from raftlog.contrib.beside_default.moving.location import DatabaseView, MoveDirection
from raftlog.contrib.beside_default.moving.plan import Action, TableMove, plan_move
from raftlog.contrib.beside_default.moving.records import FINISHED, Record, State
from raftlog.contrib.beside_default.moving.refusals import ENGINES
from raftlog.contrib.beside_default.moving.rows import RefusedValue, TableRows
from raftlog.contrib.beside_default.moving.tables import fetch, lock, quoted
from raftlog.operations.key_sequences import continue_after, last_key

_OVERLAP: Final = "Another `raft move` is at work on these tables. Run this command again once it has ended."

type OnProgress = Callable[[int, int, str], object]  # rows done, rows in all, and the step


def resume_interrupted() -> dict[str, list[str]]:
    """Finish each move whose rows have arrived, and return those tables by their target.

    Cancel the other moves if the router has since returned to their source.
    """
    finished = {}
    for alias in (DEFAULT_DB_ALIAS, current_settings().database):
        direction = MoveDirection.to(alias)
        source = direction.source
        if not source.records.leaving:
            continue
        arrived = _arrivals(direction)
        wanted = {model._meta.db_table for model in direction.routed_models()} | arrived.keys()
        old_tables.finish_leaving(source, arrived.values())
        old_tables.cancel_leaving(
            source, [each for each in source.records.leaving.values() if each.table not in wanted]
        )
        if arrived:
            finished[alias] = sorted(arrived)
    return finished


def _arrivals(direction: MoveDirection) -> dict[str, Record]:
    """Return the target's records of the attempts that the source has not finished."""
    finished = direction.target.records.finished
    return {
        table: finished[table]
        for table, leaving in direction.source.records.leaving.items()
        if table in finished and finished[table].detail == leaving.detail
    }


def create_new_tables(direction: MoveDirection, models: list[type[Model]], migrated: Apps) -> list[type[Model]]:
    """Create the models' missing new tables, in the form that `migrated` has. Return the created models."""
    absent = [model for model in models if model._meta.db_table not in direction.target.tables]
    if not absent:
        return []
    with new_tables.seeding(direction, absent) as waiting:
        return new_tables.create_missing(direction, waiting, migrated)


def move_tables(
    target: str, models: list[type[Model]], kept: Collection[type[Model]], on_progress: OnProgress
) -> dict[TableMove, str | None]:
    """Move the models to `target`, and return each move with its old table's new name, if any. Raises CommandError."""
    tables, direction = {model._meta.db_table for model in models}, MoveDirection.to(target)
    old_tables.begin_leaving(direction, [table for table in tables if direction.source.table_with_rows(table)])
    source = DatabaseView(direction.source.alias)
    leaving = {table: record for table, record in source.records.leaving.items() if table in tables}
    try:
        moves, arrivals = _fill_new_tables(MoveDirection(source, DatabaseView(target)), models, kept, on_progress)
    except (RefusedValue, IntegrityError) as error:
        old_tables.cancel_leaving(source, leaving.values())
        raise CommandError(f"{target!r} refuses a row, so no rows were moved to it:\n{error}") from error
    if not DatabaseView(source.alias).records.leaving.items() >= leaving.items():
        raise CommandError(_OVERLAP)
    old_tables.finish_leaving(source, arrivals)
    return {move: source.retired_name(leaving[move.table]) if move.table in leaving else None for move in moves}


def _fill_new_tables(
    direction: MoveDirection, models: list[type[Model]], kept: Collection[type[Model]], on_progress: OnProgress
) -> tuple[list[TableMove], list[Record]]:
    """Copy and verify the rows in one transaction on the target.

    Pass a new `direction.target`: it caches what it reads, and must first read after the tables are locked.
    """
    alias = direction.target.alias
    with transaction.atomic(using=alias), connections[alias].cursor() as cursor:
        for model in models:
            lock(alias, model._meta.db_table)
        if _arrivals(direction):
            raise CommandError(_OVERLAP)
        plan = plan_move(direction, models, kept)  # again, because there may have been writes since the confirmation
        if plan.conflicts:
            raise CommandError("\n".join(plan.conflicts))
        copies = [move for move in plan.moves if move.action is Action.COPY]
        progress = _Progress(2 * sum(move.old_rows for move in copies), on_progress)
        for move in copies:
            if move.new_rows:
                cursor.execute(f"DELETE FROM {quoted(alias, move.table)}")
        digests = {move: _copy(direction, move, progress) for move in copies}
        for move, digest in digests.items():  # only now, because a trigger of one table may write to another
            _compare(direction, move, digest, progress)
        connections[alias].check_constraints([move.table for move in copies])  # unlike the commit, this names the row
        for move in plan.moves:
            _carry_sequence(direction, move.model)
        permissions.create_missing(alias, models)
        arrivals = [_arrival(direction, move.table) for move in plan.moves]
        records.replace(alias, {move.table for move in plan.moves}, [*FINISHED, State.WAITING], arrivals)
        progress.step("committing")
    return plan.moves, arrivals


def _arrival(direction: MoveDirection, table: str) -> Record:
    leaving = direction.source.records.leaving.get(table)
    number = direction.next_number(table)
    return Record(records.arrival_in(direction.target.alias), number, leaving.detail if leaving else "kept", table)


class _Progress:
    def __init__(self, total: int, on_progress: OnProgress) -> None:
        self._done, self._total, self._text, self._on_progress = 0, total, "", on_progress

    def step(self, text: str) -> None:
        self._text = text
        self.advance(0)

    def advance(self, rows: int) -> None:
        self._done += rows
        self._on_progress(self._done, self._total, self._text)


def _copy(direction: MoveDirection, move: TableMove, progress: _Progress) -> str:
    """Return the digest of the old rows."""
    source, digest = direction.source.alias, Digest()
    rows, old_table = (
        TableRows(move.model, source, direction.target.alias),
        direction.source.table_with_rows(move.table),
    )
    assert old_table is not None
    progress.step(f"copying {move.model._meta.label}")
    with transaction.atomic(using=source):
        for stored in rows.stored(source, old_table):
            values = rows.values(source, stored)
            rows.insert(values)
            rows.add_to(digest, values)
            progress.advance(len(values))
    return str(digest)


def _compare(direction: MoveDirection, move: TableMove, expected: str, progress: _Progress) -> None:
    label, alias = move.model._meta.label, direction.target.alias
    progress.step(f"comparing {label}")
    if TableRows(move.model, direction.source.alias, alias).digest(alias, move.table, progress.advance) != expected:
        raise RefusedValue(
            f"The copy of {label} differs from its old rows. A trigger in {alias!r} may have changed it."
        )


def _carry_sequence(direction: MoveDirection, model: type[Model]) -> None:
    source, target = direction
    table, field = model._meta.db_table, model._meta.auto_field
    if field is None or connections[target.alias].vendor not in ENGINES:
        return
    old_table = source.table_with_rows(table)
    sql = f"SELECT max({quoted(target.alias, str(field.column))}) FROM {quoted(target.alias, table)}"
    highest = fetch(target.alias, sql)[0][0] or 0
    with transaction.atomic(using=source.alias):  # outside of one, PostgreSQL's follower would answer
        issued = last_key(source.alias, old_table) if old_table else 0
    continue_after(target.alias, table, max(highest, issued))
