"""What the replicated database records about the move of each table, for all hosts.

The records are rows of django_migrations, whose apps Django ignores if it does not know them. Unlike a table of
raftlog's own, that one exists before the first migration runs, and `flush` and `dumpdata` leave it alone.
"""

from typing import Final, NamedTuple

from django.db import connections, transaction
from django.db.migrations.recorder import MigrationRecorder

from raftlog.operations.moving.digest import count_in, digest_of_table
from raftlog.operations.moving.sequences import last_key
from raftlog.operations.moving.tables import count_rows, has_rows, tables_of

APP: Final = "raftlog.move"  # no app's label has a dot
WAITING: Final = "waiting"
MOVED: Final = "moved"
MIGRATING: Final = "-"  # in place of a digest, while `migrate` may add rows


class Record(NamedTuple):
    state: str
    digest: str  # while WAITING, of the rows that migrations have put in the new table; once MOVED, of the old rows
    table: str

    @classmethod
    def parse(cls, name: str) -> Record:
        return cls(*name.split(" ", 2))

    @property
    def name(self) -> str:
        return " ".join(self)


def read(alias: str) -> dict[str, Record]:
    """Return the records by table."""
    applied = MigrationRecorder(connections[alias]).applied_migrations()
    return {record.table: record for record in (Record.parse(name) for app, name in applied if app == APP)}


def write(alias: str, record: Record) -> None:
    recorder = MigrationRecorder(connections[alias])
    recorder.ensure_schema()  # SQLite's schema editor cannot begin inside a transaction
    with transaction.atomic(using=alias):
        delete(alias, record.table)
        recorder.record_applied(APP, record.name)


def delete(alias: str, table: str) -> None:
    if record := read(alias).get(table):
        MigrationRecorder(connections[alias]).record_unapplied(APP, record.name)


def is_waiting(alias: str, table: str, record: Record | None) -> bool:
    """Return whether a table that has an old table has neither been moved, nor been written to by the project."""
    if record is not None and record.state == MOVED:
        return False
    if table not in tables_of(alias):
        return True
    if record is None:
        return not has_rows(alias, table) and not last_key(alias, table)
    return record.digest == MIGRATING or has_only_seeded_rows(alias, record)


def has_only_seeded_rows(alias: str, record: Record) -> bool:
    """Return whether the new table is exactly as `migrate` has left it."""
    return (
        record.state == WAITING
        and record.digest != MIGRATING
        and count_in(record.digest) == count_rows(alias, record.table)  # avoids the digest of a large table
        and record.digest == digest_of_table(alias, record.table)
    )
