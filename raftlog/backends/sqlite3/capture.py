"""Capture: records the rows that a transaction changes, for its entry in the log (rule: order of changes).

TEMP triggers hand each changed row to a function of the connection. A table has no such triggers before the first
statement that writes to it. The authorizer refuses that statement, StatementInterceptor has the triggers made, and SQLite prepares
the statement again. So a foreign key's action, an upsert or a view needs no code of its own. A rollback takes back the
triggers that its transaction made.

This rests on three facts of SQLite. Without recursive_triggers, REPLACE deletes rows that no trigger sees
(replaced.py). A function takes at most 127 arguments, so a wide row comes in parts. An AFTER trigger sees values as
they are stored.
"""

from __future__ import annotations

import itertools
import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

import msgspec
from django.db.utils import IntegrityError

from raftlog.backends.sqlite3.entry import References
from raftlog.backends.sqlite3.replaced import in_parts, replacing_triggers
from raftlog.client.exceptions import NotReplicable, too_large
from raftlog.state_machine.sqlite.schema import Schema, Table
from raftlog.state_machine.transactions.table_schema import UnsupportedTable, quoted
from raftlog.state_machine.transactions.write_set import DELETE, INSERT, UPDATE, Assigned, Captured, is_same

# So many changes are measured at a time against the limit on a transaction's size.
_MEASURED: Final = 256
_ON_INSERT, _ON_UPDATE, _ON_DELETE = "raftlog_i", "raftlog_u", "raftlog_d"
_TRIGGERS_LIKE: Final = "SELECT name FROM sqlite_temp_master WHERE type = 'trigger' AND name GLOB ?"

_encode = msgspec.msgpack.Encoder().encode


def table_schema_of(schema: Schema, table: str) -> Table | None:
    """None for a view, and for a table that is missing or cannot be written. Its statement will say what is wrong."""
    try:
        return schema.table(table)
    except (KeyError, UnsupportedTable):
        return None


def trigger_statements(number: int, table_schema: Table) -> Iterator[str]:
    """CREATE statements for the triggers of one table. The function knows the table by `number`."""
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
        yield (
            f'CREATE TEMP TRIGGER "raftlog_s{position}_{number}" BEFORE UPDATE OF {quoted(table_schema.columns[position])} '
            f"ON main.{table} FOR EACH ROW BEGIN SELECT raftlog_sets({number}, {position}); END"
        )


def changed_rows(changes: Iterable[Captured], table_schemas: Mapping[int, Table]) -> Iterator[tuple[Table, Any, Any]]:
    """The shape, the old image and the new image of each changed row. An image is None where there is no such row."""
    for change in changes:
        if not isinstance(change, tuple):
            continue
        operation, number, values = change
        width = len(table_schemas[number].columns)
        old, new = values[:width], values[-width:]
        yield table_schemas[number], None if operation == INSERT else old, None if operation == DELETE else new


class RowSink:
    """Receives rows from the triggers, with the connection's lock held.

    It must not refer to the connection. SQLite keeps the functions, and with them this object, as long as the
    connection lives. Python's garbage collector cannot see that reference, and would never free such a circle.
    """

    def __init__(self, max_bytes: int) -> None:
        self.max_bytes = max_bytes  # ApplyPort lifts the limit while the connection applies the log.
        # Whether changed rows are ignored: raftlog itself changes them, or a statement that is replayed does. If
        # neither this nor `enabled` is set, a changed row is an error. Changes: muting(), StatementInterceptor._replay().
        self.muted = False
        # Number of a table's triggers -> the shape of its rows. Changes: Capture, Transaction.pause().
        self.table_schemas: dict[int, Table] = {}
        self.clear()

    def clear(self, *, enabled: bool = False) -> None:
        self.changes: list[
            Captured
        ] = []  # in order, without undone ones; StatementInterceptor, Capture and pause() add, too
        # Whether changed rows are recorded: a transaction writes. Changes: as `muted`, and Transaction.pause().
        self.enabled = enabled
        # Raised inside a trigger. SQLite hides it behind an error of its own; StatementInterceptor raises it again.
        self.error: Exception | None = None
        # The values of a wide row that have come so far: see on_part().
        self._parts: tuple[Any, ...] = ()
        # Number of a table's triggers -> the rows that the next written row would replace.
        self._met: dict[int, list[tuple[Any, ...]]] = {}
        # Number of a table's triggers -> the watched columns that its next update sets.
        self._assigned: dict[int, set[int]] = {}
        # How many of `changes` were measured, from the first on.
        self._measured = 0
        # The size of all that were measured, also of those that were undone since.
        self._bytes = 0

    def on_row(self, operation: int, table: int, *values: Any) -> None:
        if not self.enabled:
            return self._not_enabled(table)
        if self._parts:
            values = self._parts + values
            self._parts = ()
        changes = self.changes
        if self._met and operation != DELETE:
            changes += [(DELETE, table, met) for met in self._met.pop(table, ())]
        if operation == UPDATE and table in self._assigned:
            values = Assigned(values)
            values.columns = self._assigned.pop(table)
        changes.append((operation, table, values))
        if len(changes) - self._measured >= _MEASURED:
            self._measure(table)
        return None

    def on_part(self, *values: Any) -> None:
        self._parts += values

    def on_sets(self, table: int, position: int) -> None:
        if self.enabled:
            self._assigned.setdefault(table, set()).add(position)

    def on_writing(self, table: int) -> None:
        """The next row of the table may be written. The row before it was not, so it replaced nothing."""
        self._met.pop(table, None)

    def on_met(self, table: int, *values: Any) -> None:
        self._met.setdefault(table, []).append(self._parts + values)
        self._parts = ()

    def _not_enabled(self, table: int) -> None:
        self._parts = ()
        if not self.muted:
            name = self.table_schemas[table].name
            self.error = NotReplicable(
                f"a row of {name} was changed outside of a transaction of this backend; use Django's cursor"
            )
            raise self.error

    def _measure(self, table: int) -> None:
        self._bytes += sum(len(_encode(change)) for change in self.changes[self._measured :])
        self._measured = len(self.changes)
        if self._bytes > self.max_bytes:
            self.error = too_large(len(self.changes), self._bytes, self.max_bytes, self.table_schemas[table].name)
            raise self.error

    @contextmanager
    def muting(self) -> Iterator[None]:
        """Inside, changed rows are ignored."""
        was_enabled, self.enabled, self.muted = self.enabled, False, True
        try:
            yield
        finally:
            self.enabled, self.muted = was_enabled, False

    def cut(self, length: int) -> None:
        """Forget all but the first `length` changes: SQLite has undone the others."""
        del self.changes[length:]
        self._parts = ()
        self._met.clear()
        self._assigned.clear()
        self._measured = min(self._measured, length)


class Capture:
    """The changes of one connection's transaction, in order, and the triggers that record them.

    `sink.changes` holds (operation, table number, values) and, between them, statements that are replayed. Callers hold
    the connection's lock.
    """

    def __init__(self, connection: sqlite3.Connection, max_bytes: int) -> None:
        self._cursor = connection.cursor(sqlite3.Cursor)
        self._cursor.row_factory = None
        self.schema = Schema(connection)
        self.sink = RowSink(max_bytes)
        self.installed: dict[str, int] = {}  # table -> number of its triggers; 0 for a view, which has none
        self._numbers = itertools.count(1)
        self._untried: dict[str, int] = {}  # as `installed`, for add_rows()
        # Whether triggers were made or dropped since the last rolled_back() or committed().
        self._dirty = False
        self._version = -1  # the schema_version for which the triggers were made
        connection.create_function("raftlog_capture", -1, self.sink.on_row)
        connection.create_function("raftlog_part", -1, self.sink.on_part)
        connection.create_function("raftlog_writing", 1, self.sink.on_writing)
        connection.create_function("raftlog_sets", 2, self.sink.on_sets)
        connection.create_function("raftlog_met", -1, self.sink.on_met)
        self._is_recursive: bool | None = None  # PRAGMA recursive_triggers, as set last
        # Whether install() makes the triggers of replaced.py, too.
        self.sees_replaced = False
        # Whether only the present transaction needs those: see_replaced() sets it, and the next renew() drops them.
        self._has_replaced = False

    def add_rows(self, table_schema: Table, images: Iterable[Sequence[Any]]) -> None:
        """Record new rows that SQLite has not seen yet. No trigger has the number of their table."""
        number = self._untried.setdefault(table_schema.name, -1 - len(self._untried))
        self.sink.table_schemas[number] = table_schema
        for image in images:
            self.sink.changes.append((INSERT, number, tuple(image)))

    def check_foreign_keys(self) -> None:
        """Raises IntegrityError. SQLite checks deferred foreign keys at COMMIT, which never comes (rule: apply results)."""
        check = References(self._cursor, self.schema)
        for table_schema, old, new in changed_rows(self.sink.changes, self.sink.table_schemas):
            if not table_schema.foreign_keys and not check.referring_to(table_schema.name):
                continue
            changed = [at for at in range(len(old)) if not is_same(old[at], new[at])] if old and new else None
            if old is not None:
                check.removed(table_schema, old, changed)
            if new is not None:
                check.written(table_schema, new, changed)
        if words := check.dangling():
            raise IntegrityError(f"FOREIGN KEY constraint failed: {words}")

    def install(self, table: str) -> None:
        """Make the triggers of a table. Raises UnsupportedTable, KeyError."""
        if self.schema.is_view(table):  # its INSTEAD OF triggers change rows of tables, which are captured
            self.installed[table] = 0
            return
        self._choose_recursion()
        table_schema = self.schema.table(table)
        number = next(self._numbers)
        replacing = replacing_triggers(self._cursor, number, table_schema) if self.sees_replaced else ()
        for statement in [*trigger_statements(number, table_schema), *replacing]:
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
        """The next statement may replace rows."""
        if not self.sees_replaced and self.schema.has_triggers():
            self.drop()
            self.sees_replaced = self._has_replaced = True

    def drop(self) -> None:
        """Drop all triggers, and forget the shapes of tables: the schema has changed, or will now."""
        for number in self.installed.values():
            for (name,) in self._cursor.execute(_TRIGGERS_LIKE, (f"raftlog_*_{number}",)).fetchall():
                self._cursor.execute(f'DROP TRIGGER IF EXISTS temp."{name}"')
        self.installed = {}
        self.schema.forget()
        self._dirty = True
        self._set_recursion(on=False)  # the statement may make a trigger, and then fire it

    def sync(self) -> None:
        """Find out which triggers exist after a rollback to a savepoint."""
        if not self._dirty:
            return
        names = self._cursor.execute(_TRIGGERS_LIKE, (f"{_ON_DELETE}_*",)).fetchall()
        numbers = [int(name.rpartition("_")[2]) for (name,) in names]
        self.installed = {self.sink.table_schemas[number].name: number for number in numbers}
        self.schema.forget()
        if numbers:  # the rollback may have brought triggers back, but not the settings that drop() has changed
            self._set_recursion(on=not self.schema.has_triggers())
            self.sees_replaced = bool(self._cursor.execute(_TRIGGERS_LIKE, ("raftlog_bi_*",)).fetchall())

    def rolled_back(self) -> None:
        """Make the triggers again that the transaction's rollback took away. Outside a transaction, they stay."""
        if not self._dirty:
            return
        wanted = set(self.installed)
        self.sync()
        self.renew()
        for table in sorted(wanted - set(self.installed)):
            with suppress(KeyError, UnsupportedTable):  # the transaction had made the table, or made it anew
                self.install(table)
        self._forget_old_schemas()

    def _forget_old_schemas(self) -> None:
        self._dirty = False
        used = set(self.installed.values())
        self.sink.table_schemas = {
            number: table_schema for number, table_schema in self.sink.table_schemas.items() if number in used
        }

    def committed(self) -> None:
        """The state machine has committed a transaction: its triggers stay, and fit the schema."""
        if self._dirty:
            self.schema.refresh()
            self._version = self.schema.version
            self._forget_old_schemas()

    def renew(self) -> None:
        """Drop the triggers if the schema has changed since they were made. Outside a transaction, with the write lock.

        Triggers that an earlier transaction made for its REPLACE go, too: not every table can have them.
        """
        self.schema.refresh()
        has_moved = self._version != self.schema.version
        if has_moved or self._has_replaced:
            if self.installed:
                self.drop_all()
            self._version = self.schema.version
            self.sees_replaced = self._has_replaced = False

    def drop_all(self) -> None:
        """As drop(), also for tables that another connection has dropped or renamed. Outside a transaction.

        DROP TRIGGER does not find the triggers of such a table, and ALTER TABLE fails on them. They would fire again
        for the next table of that name. A change of temp_store gives this connection an empty temporary schema.
        """
        (store,) = self._cursor.execute("PRAGMA temp_store").fetchone()
        for other in (1 if store != 1 else 2, store):
            self._cursor.execute(f"PRAGMA temp_store = {other}")
        self.installed = {}
        self._dirty = True
