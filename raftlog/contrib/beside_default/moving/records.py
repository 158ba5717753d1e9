"""What each of the two databases records about the moves of its tables.

The records are rows of django_migrations, whose apps Django ignores if it does not know them. Unlike a table of
raftlog's own, that one is in both databases, exists before the first migration runs, and `flush` and `dumpdata` leave
it alone. A record's name is "state:number detail table".

The moves of a table are numbered from 1. A record of a move in progress lapses once its database has recorded that
number as finished, so no overlapping `migrate` can undo a move.
"""

from collections.abc import Collection, Iterable
from enum import StrEnum
from typing import Final, NamedTuple

from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.migrations.recorder import MigrationRecorder

APP: Final = "raftlog.move"  # no app's label has a dot
MIGRATING: Final = "-"  # in place of a digest, while `migrate` may add rows


class State(StrEnum):
    WAITING = "waiting"  # in the target. The detail is a digest of the rows that migrations have put in the new table
    LEAVING = "leaving"  # in the source, whose old table is renamed. The detail identifies the attempt
    MOVED = "moved"  # in both, once the rows are in the replicated database. The detail is that of LEAVING
    RETURNED = "returned"  # likewise, once they are in `default`


FINISHED: Final = (State.MOVED, State.RETURNED)


class Record(NamedTuple):
    state: State
    number: int
    detail: str
    table: str

    @classmethod
    def parse(cls, name: str) -> Record:
        numbered, detail, table = name.split(" ", 2)
        state, _, number = numbered.partition(":")
        return cls(State(state), int(number or 1), detail, table)

    @property
    def name(self) -> str:
        """The name of the record's row. The first move has no number, as in release 0.2.0."""
        return f"{self.state}{f':{self.number}' if self.number > 1 else ''} {self.detail} {self.table}"

    def has_arrived_in(self, alias: str) -> bool:
        return self.state is arrival_in(alias)


def arrival_in(alias: str) -> State:
    """Return the state of a finished move to this database."""
    return State.RETURNED if alias == DEFAULT_DB_ALIAS else State.MOVED


class Records:
    """One database's records that are in force, each by its table."""

    def __init__(self, names: Iterable[str] = ()) -> None:
        found = sorted(map(Record.parse, names), key=lambda record: record.number)
        self.finished = {record.table: record for record in found if record.state in FINISHED}
        unfinished = [record for record in found if record.number > self.number_of(record.table)]
        self.waiting = {record.table: record for record in unfinished if record.state is State.WAITING}
        self.leaving = {record.table: record for record in unfinished if record.state is State.LEAVING}

    def number_of(self, table: str) -> int:
        """Return the number of the table's latest finished move, or 0."""
        return self.finished[table].number if table in self.finished else 0

    def tables(self) -> set[str]:
        return {*self.finished, *self.waiting, *self.leaving}


def read(alias: str) -> Records:
    return Records(_names(MigrationRecorder(connections[alias])).values())


def replace(alias: str, tables: Collection[str], states: Collection[State], added: Collection[Record] = ()) -> None:
    """Delete these tables' records that have one of these states, and add others, in one transaction."""
    recorder = MigrationRecorder(connections[alias])
    found = {key: Record.parse(name) for key, name in _names(recorder).items()} if tables else {}
    deleted = [key for key, record in found.items() if record.table in tables and record.state in states]
    if added:
        recorder.ensure_schema()  # SQLite's schema editor cannot begin inside a transaction
    if added or deleted:
        with transaction.atomic(using=alias):
            recorder.migration_qs.filter(pk__in=deleted).delete()
            recorder.migration_qs.bulk_create(recorder.Migration(app=APP, name=record.name) for record in added)


def _names(recorder: MigrationRecorder) -> dict[int, str]:
    if not recorder.has_table():
        return {}
    return dict(recorder.migration_qs.filter(app=APP).order_by("pk").values_list("pk", "name"))
