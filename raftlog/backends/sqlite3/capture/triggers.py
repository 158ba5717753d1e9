"""Records the rows that a transaction changes, for its log entry (rule: order of changes).

TEMP triggers pass each changed row to an SQL function, so foreign key actions, upserts and views need no special
handling. The triggers are created on demand: the authorizer refuses the first statement that writes to a table, the
Writer installs the triggers, and SQLite prepares the statement again. A rollback removes any triggers that its
transaction created.

This relies on three properties of SQLite. Without recursive_triggers, no trigger sees the rows that REPLACE deletes
(replaced.py). A function takes at most 127 arguments, so a wide row arrives in parts. An AFTER trigger sees values as
they are stored, except for some parent keys (converted.py).
"""

from __future__ import annotations

import itertools
import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Final

from django.db.utils import IntegrityError, OperationalError

from raftlog.apply.transactions.table_schema import ForeignKey, UnsupportedTable, quoted
from raftlog.apply.transactions.write_set import DELETE, INSERT, UPDATE, Assigned, Captured, is_same, row_hash
from raftlog.backends.sqlite3.apply.references import References
from raftlog.backends.sqlite3.capture.changes import Changes
from raftlog.backends.sqlite3.capture.converted import preserving_triggers
from raftlog.backends.sqlite3.capture.replaced import in_parts, replacing_triggers
from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable
from raftlog.exceptions.database import NotReplicable

_ON_INSERT, _ON_UPDATE, _ON_DELETE = "raftlog_i", "raftlog_u", "raftlog_d"
_TRIGGERS_LIKE: Final = "SELECT name FROM sqlite_temp_master WHERE type = 'trigger' AND name GLOB ?"


class ManyRows(Exception):
    """Stops a statement that has reached RowSink.rows_left."""


def trigger_statements(number: int, table_schema: SQLiteTable) -> Iterator[str]:
    """Yield the CREATE statements for a table's triggers. `number` identifies the table to the SQL functions."""
    table = quoted(table_schema.name)
    old = [f"OLD.{quoted(column)}" for column in table_schema.columns]
    new = [f"NEW.{quoted(column)}" for column in table_schema.columns]
    for name, event, operation, values in (
        (_ON_INSERT, "INSERT", INSERT, new),
        (_ON_UPDATE, "UPDATE", UPDATE, old + new),
        (_ON_DELETE, "DELETE", DELETE, old),
    ):
        *before, last = in_parts(values)
        calls = "".join(f"SELECT raftlog_part({part}); " for part in before)
        calls += f"SELECT raftlog_capture({operation}, {number}, {last});"
        yield f'CREATE TEMP TRIGGER "{name}_{number}" AFTER {event} ON main.{table} FOR EACH ROW BEGIN {calls} END'
    for position in table_schema.watched or ():
        column = quoted(table_schema.columns[position])
        yield (
            f'CREATE TEMP TRIGGER "raftlog_s{position}_{number}" BEFORE UPDATE OF {column} '
            f"ON main.{table} FOR EACH ROW BEGIN SELECT raftlog_sets({number}, {position}); END"
        )


def changed_rows(
    changes: Iterable[Captured], table_schemas: Mapping[int, SQLiteTable]
) -> Iterator[tuple[SQLiteTable, Any, Any]]:
    """Yield the table, old image and new image of each changed row. An insert has no old image, a delete no new one."""
    for change in changes:
        if not isinstance(change, tuple):
            continue
        operation, number, values = change
        width = len(table_schemas[number].columns)
        old, new = values[:width], values[-width:]
        yield table_schemas[number], None if operation == INSERT else old, None if operation == DELETE else new


class RowSink:
    """Receives rows from the triggers, with the connection's lock held.

    It must not refer to the connection. SQLite keeps the functions, and therefore this object, alive for as long as the
    connection. Python's garbage collector cannot see that reference, so it would never free the cycle.
    """

    def __init__(self) -> None:
        self.rows_left = -1  # until the running statement is stopped, or negative for no limit. The Writer sets it
        # Whether changed rows are ignored, because raftlog itself or a replayed statement is changing them. If neither
        # this nor `enabled` is set, a changed row is an error.
        self.muted = False
        # Trigger number -> its table. Capture and Pausing.resume() maintain it.
        self.table_schemas: dict[int, SQLiteTable] = {}
        self.clear()

    def clear(self, *, enabled: bool = False) -> None:
        self.changes = Changes()  # in order, without those that were undone
        self.statements: list[int] = []  # the positions of the schema statements in `changes`
        # Whether changed rows are recorded, which is the case while a transaction is writing.
        self.enabled = enabled
        # An error raised inside a trigger. SQLite replaces it with its own, so Writer.fail() re-raises it.
        self.error: Exception | None = None
        # The values of a wide row received so far (see on_part()).
        self._parts: tuple[Any, ...] = ()
        # Trigger number -> the rows that the next written row would replace.
        self._met: dict[int, list[tuple[Any, ...]]] = {}
        # Trigger number -> the watched columns that the next update sets.
        self._assigned: dict[int, set[int]] = {}
        # Trigger number -> position in a change's values -> a number -> the value that SQLite may convert to it.
        self._preserved: dict[int, dict[int, dict[Any, Any]]] = {}
        # References that a replayed statement has left dangling, at least for a moment.
        self.suspects: set[tuple[ForeignKey, tuple[Any, ...]]] = set()

    def on_row(self, operation: int, table: int, *values: Any) -> None:
        if not self.enabled:
            return self._not_enabled(table)
        if self._parts:
            values = self._parts + values
            self._parts = ()
        if table in self._preserved:
            values = self._restore(self._preserved[table], values)
        if operation == UPDATE and table in self._assigned:
            values = Assigned(values)
            values.columns = self._assigned.pop(table)
        try:
            if not self.rows_left:
                raise ManyRows
            self.rows_left -= 1
            if self._met and operation != DELETE:
                for met in self._met.pop(table, ()):
                    self.changes.append((DELETE, table, met))
            self.changes.append((operation, table, values))
        except (ManyRows, OperationalError) as error:
            self.error = error
            raise
        return None

    def on_part(self, *values: Any) -> None:
        self._parts += values

    def on_preserve(self, table: int, position: int, number: Any, value: Any) -> None:
        if self.enabled:
            self._preserved.setdefault(table, {}).setdefault(position, {})[number] = value

    @staticmethod
    def _restore(preserved: dict[int, dict[Any, Any]], values: tuple[Any, ...]) -> tuple[Any, ...]:
        return tuple(preserved.get(position, {}).pop(value, value) for position, value in enumerate(values))

    def on_sets(self, table: int, position: int) -> None:
        if self.enabled:
            self._assigned.setdefault(table, set()).add(position)

    def on_writing(self, table: int) -> None:
        """Called before each row is written. Any pending matches belong to a skipped row, which replaced nothing."""
        self._met.pop(table, None)

    def on_met(self, table: int, *values: Any) -> None:
        self._met.setdefault(table, []).append(self._parts + values)
        self._parts = ()

    def _not_enabled(self, table: int) -> None:
        self._parts = ()
        if not self.muted:
            name = self.table_schemas[table].name
            self.error = NotReplicable(
                f"a row of {name} was changed outside a replicated transaction; use Django's cursor"
            )
            raise self.error

    @contextmanager
    def muting(self) -> Iterator[None]:
        """Ignore changed rows within this block."""
        was_enabled, self.enabled, self.muted = self.enabled, False, True
        try:
            yield
        finally:
            self.enabled, self.muted = was_enabled, False

    def cut(self, length: int) -> None:
        """Discard all but the first `length` changes, because SQLite has undone the rest."""
        self.changes.cut(length)
        self.statements = [position for position in self.statements if position < length]
        self._parts = ()
        self._met.clear()
        self._assigned.clear()
        self._preserved.clear()


class Capture:
    """The ordered changes of one connection's transaction, and the triggers that record them.

    `sink.changes` holds (operation, table number, values) tuples, interleaved with replayed statements. Callers hold
    the connection's lock.
    """

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._cursor = connection.cursor(sqlite3.Cursor)
        self._cursor.row_factory = None
        self.schema = Schema(connection)
        self.sink = RowSink()
        self.installed: dict[str, int] = {}  # table -> trigger number, or 0 for a view, which has none
        self._numbers = itertools.count(1)
        # Whether triggers have been created or dropped since the last rolled_back() or committed().
        self._dirty = False
        self._version = -1  # the schema_version that the triggers were created for
        create_function = sqlite3.Connection.create_function  # raftlog's subclass refuses these names
        create_function(connection, "raftlog_capture", -1, self.sink.on_row)
        create_function(connection, "raftlog_part", -1, self.sink.on_part)
        create_function(connection, "raftlog_writing", 1, self.sink.on_writing)
        create_function(connection, "raftlog_sets", 2, self.sink.on_sets)
        create_function(connection, "raftlog_met", -1, self.sink.on_met)
        create_function(connection, "raftlog_preserve", 4, self.sink.on_preserve)
        self._is_recursive: bool | None = None  # the last value set for PRAGMA recursive_triggers
        # Whether install() also creates the triggers from replaced.py.
        self.sees_replaced = False
        # Whether only the current transaction needs those. see_replaced() sets this, and renew() then drops them.
        self._has_replaced = False

    def check_foreign_keys(self) -> None:
        """Check deferred foreign keys, which SQLite would check only on COMMIT (rule: apply results)."""
        check, changes = References(self._cursor, self.schema), self.sink.changes
        # Rows from before a schema statement may be in tables that it has dropped. The dry run checks those.
        since_statement = changes.between(max(self.sink.statements, default=0), len(changes))
        for table_schema, old, new in changed_rows(since_statement, self.sink.table_schemas):
            if not table_schema.foreign_keys and not self.schema.referring_to(table_schema.name):
                continue
            changed = [at for at in range(len(old)) if not is_same(old[at], new[at])] if old and new else None
            if old is not None:
                check.removed(table_schema, old, changed)
            if new is not None:
                check.written(table_schema, new, changed)
            check.drop_valid()
        for key, values in self.sink.suspects:
            check.suspect(key, list(values))
        if reason := check.dangling():
            raise IntegrityError(f"FOREIGN KEY constraint failed: {reason}")

    def has_kept(self, start: int) -> bool:
        """Return whether a failed statement, whose changes begin at `start`, has left any of them.

        A trigger's RAISE(FAIL) or OR FAIL does that, with the same error as ABORT, so the rows have to tell.
        """
        if self._cursor.execute("SELECT changes()").fetchall() != [(0,)]:
            return True
        sink, seen = self.sink, set()
        for table, old, new in changed_rows(sink.changes.between(start, len(sink.changes)), sink.table_schemas):
            for image, before in ((old, [old]), (new, [])):
                if image is not None and (row := (table.name, table.key_of(image))) not in seen:
                    seen.add(row)
                    if row_hash(self._cursor.execute(table.select_by_key(), row[1]).fetchall()) != row_hash(before):
                        return True
        return False

    def install(self, table: str) -> None:
        """Create a table's triggers. Raises UnsupportedTable or KeyError."""
        if self.schema.is_view(table):  # its INSTEAD OF triggers change rows of tables, which are captured
            self.installed[table] = 0
            return
        self._choose_recursion()
        table_schema = self.schema.table(table)
        number = next(self._numbers)
        replacing = replacing_triggers(self.schema, number, table_schema) if self.sees_replaced else ()
        preserving = preserving_triggers(self.schema, number, table_schema)
        for statement in [*trigger_statements(number, table_schema), *replacing, *preserving]:
            self._cursor.execute(statement)
        self.sink.table_schemas[number] = table_schema
        self.installed[table] = number
        self._dirty = True

    def _choose_recursion(self) -> None:
        is_recursive = not self.schema.has_triggers()
        self._set_recursion(on=is_recursive)
        if not is_recursive and not self.sees_replaced:
            sql = "SELECT 1 FROM main.sqlite_master WHERE sql LIKE '%REPLACE%' LIMIT 1"
            self.sees_replaced = bool(self._cursor.execute(sql).fetchall())
        elif is_recursive:
            self.sees_replaced = False

    def _set_recursion(self, *, on: bool) -> None:
        if on != self._is_recursive:
            self._is_recursive = on
            self._cursor.execute(f"PRAGMA recursive_triggers = {'ON' if on else 'OFF'}")

    def see_replaced(self) -> None:
        """Prepare to capture the rows that the next statement replaces."""
        if not self.sees_replaced and self.schema.has_triggers():
            self.drop()
            self.sees_replaced = self._has_replaced = True

    def drop(self) -> None:
        """Drop all triggers and forget the table schemas, because the schema has changed or is about to."""
        for number in self.installed.values():
            for (name,) in self._cursor.execute(_TRIGGERS_LIKE, (f"raftlog_*_{number}",)).fetchall():
                self._cursor.execute(f'DROP TRIGGER IF EXISTS temp."{name}"')
        self.installed = {}
        self.schema.forget()
        self._dirty = True
        self._set_recursion(on=False)  # the statement may create a trigger and then fire it

    def sync(self) -> None:
        """Find out which triggers exist after a rollback to a savepoint."""
        if not self._dirty:
            return
        names = self._cursor.execute(_TRIGGERS_LIKE, (f"{_ON_DELETE}_*",)).fetchall()
        numbers = [int(name.rpartition("_")[2]) for (name,) in names]
        self.installed = {self.sink.table_schemas[number].name: number for number in numbers}
        self.schema.forget()
        if numbers:  # the rollback may have restored triggers, but not the settings that drop() changed
            self._set_recursion(on=not self.schema.has_triggers())
            self.sees_replaced = bool(self._cursor.execute(_TRIGGERS_LIKE, ("raftlog_bi_*",)).fetchall())

    def rolled_back(self) -> None:
        """Recreate the triggers that the rollback removed. They are now outside a transaction, so they persist."""
        if not self._dirty:
            return
        wanted = set(self.installed)
        self.sync()
        self.renew()
        for table in sorted(wanted - set(self.installed)):
            with suppress(KeyError, UnsupportedTable):  # the transaction had created or rebuilt the table
                self.install(table)
        self._forget_old_schemas()

    def _forget_old_schemas(self) -> None:
        self._dirty = False
        used = set(self.installed.values())
        self.sink.table_schemas = {
            number: table_schema for number, table_schema in self.sink.table_schemas.items() if number in used
        }

    def committed(self) -> None:
        """Note that the state machine has committed a transaction, so its triggers persist and match the schema."""
        if self._dirty:
            self.schema.refresh()
            self._version = self.schema.version
            self._forget_old_schemas()

    def renew(self) -> None:
        """Drop the triggers if the schema has changed. Call this outside a transaction, holding the write lock.

        Triggers that an earlier transaction created for a REPLACE are dropped too, because not every table supports
        them.
        """
        self.schema.refresh()
        has_moved = self._version != self.schema.version
        if has_moved or self._has_replaced:
            if self.installed:
                self.drop_all()
            self._version = self.schema.version
            self.sees_replaced = self._has_replaced = False

    def drop_all(self) -> None:
        """Like drop(), but include tables that another connection dropped or renamed. Call outside a transaction.

        DROP TRIGGER cannot find the triggers of such a table, yet ALTER TABLE fails on them, and they would fire for
        the next table with that name. Changing temp_store gives this connection an empty temporary schema.
        """
        (store,) = self._cursor.execute("PRAGMA temp_store").fetchone()
        for other in (1 if store != 1 else 2, store):
            self._cursor.execute(f"PRAGMA temp_store = {other}")
        self.installed = {}
        self._dirty = True
