"""Detects commands that may violate a deferred foreign key on SQLite.

Django's foreign keys are deferred until the commit, which many entries share. One entry could violate a key and a later
one repair it, although the first would fail by itself. Batches differ between nodes, but results must not. PostgreSQL
needs no guard, because each command has a transaction of its own there.

SQLite counts violations, but reveals the count only by refusing a COMMIT. Two changes can raise the count: writing a
child row that has no parent, and removing a parent row that has children. TEMP triggers watch for both and flag the
entry as *suspect*. A suspect entry is retried in a transaction of its own, where the COMMIT decides its result, so a
false alarm only costs time. Like SQLite's own check, the triggers compare by the parent's affinity and collation.

If the project's schema has triggers, `recursive_triggers` stays off so that their behaviour does not change. A REPLACE
can then delete a parent row without firing these triggers. It also changes how rows are captured for the rest of its
transaction (capture/replaced.py). In such a schema, commands are therefore not batched.

Only commands need this, because certification checks the foreign keys of other entries. Creating the triggers takes
longer than most migrations, so after a schema change it is put off until the next command.
"""

from __future__ import annotations

import sqlite3
from typing import Final, NamedTuple

from django.db.backends.base.base import BaseDatabaseWrapper

from raftlog.apply.port import BatchGuard
from raftlog.apply.transactions.table_schema import ForeignKey, quoted
from raftlog.backends.sqlite3.schema.columns import affinity
from raftlog.backends.sqlite3.schema.table_schema import Schema

FLAG_FUNCTION: Final = "raftlog_suspect"
BUSY_TIMEOUT_MS: Final = 5_000  # how long SQLite waits for a lock before apply reports the database unavailable
_FIRST_TRIGGER: Final = "SELECT 1 FROM sqlite_temp_master WHERE name = 'raftlog_fk0_insert' LIMIT 1"


class WatchedKey(NamedTuple):
    key: ForeignKey
    # Whether the child and parent columns store values identically, so that they compare without conversion.
    is_same_affinity: bool


class DeferredKeyGuard(BatchGuard):
    """Uses TEMP triggers to detect entries that may violate a foreign key."""

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self._connection = connection
        self.can_batch = True  # whether entries may share a transaction; begin() sets it
        # The driver's connection, and the schema_version for which connected() last created the triggers.
        self._raw: sqlite3.Connection
        self._schema_version = -1
        self._sees_all_changes = True  # whether the project's schema has no triggers
        self._has_created_triggers = False  # whether connected() has created any trigger
        self._is_watching = True  # whether connected() creates the triggers. begin() may change it
        # Set by the triggers, and cleared by begin() and after each entry.
        self._is_suspect = False

    def connected(self) -> None:
        """Called after each connect, outside a transaction."""
        raw: sqlite3.Connection = self._connection.connection
        self._raw = raw
        raw.execute(f"PRAGMA busy_timeout = {BUSY_TIMEOUT_MS}")
        raw.execute("PRAGMA journal_mode = WAL").fetchall()
        # After a power failure, the node reapplies any lost entries from its own log.
        raw.execute("PRAGMA synchronous = NORMAL")
        # In memory, the journal of a statement that changes a large table would be as large as the table.
        raw.execute("PRAGMA temp_store = FILE")
        if not self._is_watching:
            return
        sqlite3.Connection.create_function(raw, FLAG_FUNCTION, 0, self._raise_flag)  # the subclass reserves the name
        self._schema_version = self._read_schema_version()
        keys = foreign_keys(raw)
        has_triggers = "SELECT EXISTS (SELECT 1 FROM main.sqlite_master WHERE type = 'trigger')"
        is_recursive = not raw.execute(has_triggers).fetchone()[0]
        self._sees_all_changes = is_recursive
        # Without this, the rows that REPLACE deletes would not fire DELETE triggers.
        raw.execute(f"PRAGMA recursive_triggers = {'ON' if is_recursive else 'OFF'}")
        for number, (key, is_same_affinity) in enumerate(keys):
            for statement in watching_triggers(number, key, is_same_affinity=is_same_affinity):
                raw.execute(statement)
        self._has_created_triggers = bool(raw.execute(_FIRST_TRIGGER).fetchall())

    def begin(self, *, has_commands: bool = True) -> bool:
        """Called at the start of each transaction. Returns False if the guard needs a new connection."""
        self._is_suspect = False
        self.can_batch = self._sees_all_changes or not has_commands
        if self._is_ready(has_commands=has_commands):
            return True
        self._is_watching = has_commands
        return False

    def _is_ready(self, *, has_commands: bool) -> bool:
        if not self._is_watching:
            return not has_commands
        if self._read_schema_version() != self._schema_version:
            return False
        if has_commands and self.can_batch and self._has_created_triggers:
            # A schema entry drops the triggers, even if its statements change nothing.
            return bool(sqlite3.Cursor(self._raw).execute(_FIRST_TRIGGER).fetchall())
        return True

    def check_entry(self) -> bool:
        """Return whether the last entry may have violated a foreign key, which only its own commit can tell."""
        is_suspect, self._is_suspect = self._is_suspect, False
        return is_suspect

    def has_missed(self) -> bool:
        """Called before the commit. Returns whether an entry changed the schema, leaving the guard out of date."""
        (is_deferring,) = self._raw.execute("PRAGMA defer_foreign_keys").fetchone()
        return is_deferring or (self._is_watching and self._read_schema_version() != self._schema_version)

    def _read_schema_version(self) -> int:
        [(version,)] = sqlite3.Cursor(self._raw).execute("PRAGMA main.schema_version").fetchall()
        return int(version)

    def _raise_flag(self) -> None:
        self._is_suspect = True


def foreign_keys(raw: sqlite3.Connection) -> list[WatchedKey]:
    """Return every valid foreign key. SQLite refuses all writes to the child table of an invalid one."""
    schema = Schema(raw)
    found = []
    for child in schema.table_names():
        for key in schema.foreign_keys(child):
            child_types, parent_types = schema.declared_types(child), schema.declared_types(key.parent)
            if len(key.columns) == len(key.parent_columns) and parent_types.keys() >= set(key.parent_columns):
                pairs = zip(key.columns, key.parent_columns, strict=True)
                is_same_affinity = all(_same_storage(child_types[column], parent_types[to]) for column, to in pairs)
                found.append(WatchedKey(key, is_same_affinity))
    return found


def _same_storage(one: str, other: str) -> bool:
    """Return whether two declared types store values identically."""
    return affinity(one) == affinity(other) or {affinity(one), affinity(other)} == {"INTEGER", "NUMERIC"}


def watching_triggers(number: int, key: ForeignKey, *, is_same_affinity: bool) -> list[str]:
    """Return TEMP triggers that raise the flag whenever a row may violate this foreign key."""
    child, parent = f"main.{quoted(key.table)}", f"main.{quoted(key.parent)}"
    child_columns = [quoted(column) for column in key.columns]
    parent_columns = [quoted(column) for column in key.parent_columns]
    pairs = list(zip(child_columns, parent_columns, strict=True))

    # NEW and OLD have no affinity of their own, so the parent's is applied to the child's value, as SQLite does.
    has_reference = " AND ".join(f"NEW.{column} IS NOT NULL" for column in child_columns)
    is_its_parent = " AND ".join(f"{to} = NEW.{column}" for column, to in pairs)
    is_orphan = f"{has_reference} AND NOT EXISTS (SELECT 1 FROM {parent} WHERE {is_its_parent})"

    has_old_key = " AND ".join(f"{to} = OLD.{to}" for to in parent_columns)
    # In this direction the child's affinity would apply, so if the affinities differ, any child row counts.
    is_its_child = " AND ".join(f"OLD.{to} = {column}" for column, to in pairs) if is_same_affinity else "1"
    leaves_orphans = (
        f"NOT EXISTS (SELECT 1 FROM {parent} WHERE {has_old_key}) "
        f"AND EXISTS (SELECT 1 FROM {child} WHERE {is_its_child})"
    )

    triggers = [
        ("insert", f"INSERT ON {child}", is_orphan),
        ("update", f"UPDATE OF {', '.join(child_columns)} ON {child}", is_orphan),
        ("parent_delete", f"DELETE ON {parent}", leaves_orphans),
        ("parent_update", f"UPDATE OF {', '.join(parent_columns)} ON {parent}", leaves_orphans),
    ]
    body = f"BEGIN SELECT {FLAG_FUNCTION}(); END"
    return [
        f"CREATE TEMP TRIGGER raftlog_fk{number}_{name} AFTER {event} WHEN {condition} {body}"
        for name, event, condition in triggers
    ]
