"""Carries out the plan of `raft move`.

The rows and the records are one replicated transaction, which commits before `default` renames the old tables. After
an interruption, therefore, either nothing has changed, or only the renaming remains.
"""

from collections.abc import Callable, Collection

from django.apps import apps
from django.core.management.base import CommandError
from django.db import DEFAULT_DB_ALIAS, DataError, IntegrityError, connections, transaction
from django.db.models import Max, Model, QuerySet

from raftlog.operations.moving import new_tables, old_tables, records
from raftlog.operations.moving.digest import Digest
from raftlog.operations.moving.plan import Action, TableMove, plan_move
from raftlog.operations.moving.records import MOVED, Record
from raftlog.operations.moving.rows import TableRows
from raftlog.operations.moving.sequences import continue_after, last_key
from raftlog.operations.moving.tables import lock

type OnProgress = Callable[[int, int, str], object]  # rows done, rows in all, and the step


def create_new_tables(alias: str, models: list[type[Model]]) -> list[type[Model]]:
    """Do what `migrate` would, because a model becomes replicated without a migration. Returns the created models."""
    with new_tables.seeding(alias, models) as waiting:
        return new_tables.create_missing(alias, waiting, apps)


def move_tables(
    alias: str, models: list[type[Model]], kept: Collection[type[Model]], on_progress: OnProgress
) -> dict[str, tuple[TableMove, str]]:
    """Return what was done with each model, and its old table's new name, by label. Raises CommandError."""
    with transaction.atomic(using=DEFAULT_DB_ALIAS):
        try:
            moves = _fill_new_tables(alias, models, kept, on_progress)
        except (DataError, IntegrityError) as error:
            raise CommandError(
                f"{alias!r} refuses a row: {error}\nCorrect it in 'default', and run this command again. No rows were "
                "moved."
            ) from error
        names = old_tables.retire({move.table for move in moves})
    return {move.model._meta.label: (move, names[move.table]) for move in moves}


def release(alias: str, models: list[type[Model]]) -> None:
    """Let the project use new tables whose old tables are gone."""
    for model in models:
        records.delete(alias, model._meta.db_table)


def _fill_new_tables(
    alias: str, models: list[type[Model]], kept: Collection[type[Model]], on_progress: OnProgress
) -> list[TableMove]:
    with transaction.atomic(using=alias), connections[alias].cursor() as cursor:
        for model in models:
            lock(DEFAULT_DB_ALIAS, model._meta.db_table)
            lock(alias, model._meta.db_table)
        moves = plan_move(alias, models, kept)  # again, because there may have been writes since the confirmation
        copies = [move for move in moves if move.action is Action.COPY]
        progress = _Progress(2 * sum(move.old_rows for move in copies), on_progress)
        for move in copies:
            cursor.execute(f"DELETE FROM {cursor.db.ops.quote_name(move.table)}")
        digests = {move.table: _copy(alias, move, progress) for move in copies}
        for move in copies:  # only now, because a trigger of one table may write to another
            _compare(alias, move, digests[move.table], progress)
        recorded = records.read(alias)
        for move in moves:
            _carry_sequence(alias, move.model)
            if move.table in digests or move.table not in recorded or recorded[move.table].state != MOVED:
                records.write(alias, Record(MOVED, digests.get(move.table, str(Digest())), move.table))
        progress.step("committing")
    return moves


class _Progress:
    def __init__(self, total: int, on_progress: OnProgress) -> None:
        self._done, self._total, self._text, self._on_progress = 0, total, "", on_progress

    def step(self, text: str) -> None:
        self._text = text
        self.advance(0)

    def advance(self, rows: int) -> None:
        self._done += rows
        self._on_progress(self._done, self._total, self._text)


def _copy(alias: str, move: TableMove, progress: _Progress) -> str:
    """Return the digest of the old rows."""
    rows, digest, label = TableRows(move.model, alias), Digest(), move.model._meta.label
    progress.step(f"copying {label}")
    for batch in rows.read(DEFAULT_DB_ALIAS) if move.old_rows else ():
        digest.add(rows.comparable(batch))
        try:
            rows.insert(alias, batch)
        except (DataError, IntegrityError) as error:
            raise type(error)(f"{label}: {error}") from error  # PostgreSQL may not name the table
        progress.advance(len(batch))
    return str(digest)


def _compare(alias: str, move: TableMove, expected: str, progress: _Progress) -> None:
    label = move.model._meta.label
    progress.step(f"comparing {label}")
    if TableRows(move.model, alias).digest(alias, progress.advance) != expected:
        raise CommandError(
            f"The copy of {label} differs from its old rows, so no rows were moved. Either a trigger in {alias!r} has "
            "changed it, or that database cannot store a value exactly, as SQLite cannot store NaN."
        )


def _carry_sequence(alias: str, model: type[Model]) -> None:
    if (field := model._meta.auto_field) is None:
        return
    table = model._meta.db_table
    highest = QuerySet(model, using=alias).aggregate(highest=Max(field.name))["highest"] or 0
    continue_after(alias, table, max(highest, last_key(DEFAULT_DB_ALIAS, table)))
