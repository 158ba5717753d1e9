"""Reads SQLite rows from one snapshot, to check fingerprints and to compare with a peer (backends/reading.py).

Only one thread uses a reader at a time, so there is no lock. In WAL mode, a reader does not block writers.
"""

import contextlib
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from raftlog.apply.failures import is_invalid_text
from raftlog.apply.transactions.table_schema import quoted
from raftlog.apply.transactions.versions import NO_VERSIONS, TableVersions
from raftlog.backends.reading import BaseSnapshot, Bound
from raftlog.backends.sqlite3.apply.versions import Versions
from raftlog.backends.sqlite3.connection.side import connect
from raftlog.backends.sqlite3.inspection.virtual_contents import (
    has_own_content,
    passes_integrity_check,
    read_virtual_table,
)
from raftlog.backends.sqlite3.schema.computed import computed_indexes, computed_values
from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable
from raftlog.operations.divergence.table_reader import COMPUTED

PAUSE_STEPS: Final = 100_000  # SQLite virtual machine steps between pauses in a long statement


class TableReader:
    """Implements TableReader (operations/divergence/table_reader.py). Raises sqlite3.Error for an unreadable file."""

    def __init__(self, alias: str, path: Path) -> None:
        self._connection = connect(alias, path, "ro")
        self._schema = Schema(self._connection)

    def close(self) -> None:
        self._connection.close()

    def has_interrupted_commit(self) -> bool:
        return False  # the rows and the apply metadata commit together

    @contextlib.contextmanager
    def snapshot(self) -> Iterator[Snapshot]:
        self._connection.execute("BEGIN")
        try:
            with self._schema.fixed():
                yield Snapshot(self._connection, self._schema)
        finally:
            self._connection.execute("ROLLBACK")


class Snapshot(BaseSnapshot):
    """A consistent view of a SQLite database."""

    _versions: Versions

    def __init__(self, connection: sqlite3.Connection, schema: Schema) -> None:
        super().__init__(connection.cursor(), schema, Versions(connection.cursor()))
        self._connection = connection

    @property
    def applied_index(self) -> int:
        index: int = self._connection.execute("SELECT applied_index FROM raftlog_appliedindex").fetchone()[0]
        return index

    def stored_fingerprints(self) -> dict[str, bytes]:
        has_tables = "SELECT 1 FROM sqlite_master WHERE name = 'raftlog_tables'"
        if not self._connection.execute(has_tables).fetchall():
            return {}
        # An unsupported table has at most a stale fingerprint from when it was supported. A virtual table has versions
        # but no fingerprint.
        unsupported = {*self._schema.table_names(), *self._schema.virtual_tables.modules} - set(self.tables())
        return {
            name: versions.fingerprint for name, versions in self._versions.tables().items() if name not in unsupported
        }

    def versions(self, table: str) -> TableVersions:
        is_unsupported = self.table_schema(table) is None and self._schema.definition(table)
        return NO_VERSIONS if is_unsupported else super().versions(table)

    def last_written(self, table: str, key: list[Any]) -> int:
        return self._versions.newest_row(table.removesuffix(COMPUTED), [tuple(key)])

    def tables(self) -> list[str]:
        return [table_schema.name for table_schema in self._schema.supported_tables()]

    def virtual_table_contents(self) -> Iterator[tuple[str, Iterator[Sequence[Any]], bool]]:
        run, virtual_tables = self._connection.execute, self._schema.virtual_tables
        for name in sorted(virtual_tables.modules):
            if has_own_content(virtual_tables, name):
                rows = read_virtual_table(run, virtual_tables, name)
                yield name, rows, passes_integrity_check(run, virtual_tables, name)

    def stale_indexes(self, pause: Callable[[], None]) -> dict[str, str]:
        self._connection.execute("PRAGMA ignore_check_constraints = ON")
        found = {
            table: self._check_integrity(table, pause)
            for table in self.tables()
            if computed_indexes(self._connection, table)
        }
        return {table: text for table, text in found.items() if text != "ok"}

    def _check_integrity(self, table: str, pause: Callable[[], None]) -> str:
        self._connection.set_progress_handler(pause, PAUSE_STEPS)
        try:
            return str(self._connection.execute(f"PRAGMA integrity_check({quoted(table)})").fetchall()[0][0])
        except sqlite3.OperationalError as error:
            # If pause() has raised to cancel the check, SQLite reports only "interrupted". Let it raise again.
            pause()
            return str(error)  # for example, a function is missing
        finally:
            self._connection.set_progress_handler(None, 0)

    def _computed(self, table_schema: SQLiteTable) -> dict[str, str]:
        return computed_values(self._connection, table_schema.name)

    def _images(self, table_schema: SQLiteTable, bounds: Sequence[Bound], limit: int, computed: list[str]) -> list[Any]:
        key = ", ".join(table_schema.quoted_key)
        conditions = [f"({key}) {bound.operator} ({', '.join('?' * len(bound.key))})" for bound in bounds]
        where = f"WHERE {' AND '.join(conditions)}" if conditions else ""
        selected = ", ".join(f"+{value}" for value in [*map(quoted, table_schema.columns), *computed])
        clauses = f"FROM main.{quoted(table_schema.name)} {where} ORDER BY {key} LIMIT {limit}"
        parameters = [value for bound in bounds for value in bound.key]
        try:
            return self._connection.execute(f"SELECT {selected} {clauses}", parameters).fetchall()
        except sqlite3.OperationalError as error:
            if not is_invalid_text(error):
                raise
        # An adopted table may have such text. In a key it still raises, because the next chunk could not start there.
        self._connection.execute(f"SELECT {key} {clauses}", parameters).fetchall()
        return self._fetch_escaping_invalid_text(f"SELECT {selected} {clauses}", parameters)

    def _fetch_escaping_invalid_text(self, sql: str, parameters: list[Any]) -> list[Any]:
        self._connection.text_factory = partial(bytes.decode, errors="backslashreplace")
        try:
            return self._connection.execute(sql, parameters).fetchall()
        finally:
            self._connection.text_factory = str

    def _image(self, table_schema: SQLiteTable, key: list[Any]) -> list[Any] | None:
        found = self._connection.execute(table_schema.select_by_key(), key).fetchall()
        return list(found[0]) if found else None
