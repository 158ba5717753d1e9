"""Reads the schema of an SQLite database: columns, keys, unique indexes, foreign keys and triggers.

The schema is read through PRAGMAs, inside any open transaction, and cached until `PRAGMA schema_version` changes. A
Schema belongs to one connection and its thread. A table without a primary key is addressed by its rowid, which then
comes first in the row image.
"""

from __future__ import annotations

import contextlib
import hashlib
import re
import sqlite3
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.apply.transactions.table_schema import (
    Definition,
    ForeignKey,
    TableSchema,
    UnsupportedTable,
    is_replicated,
    quoted,
)
from raftlog.backends.sqlite3.db_config import can_switch_triggers_off
from raftlog.backends.sqlite3.schema.virtual_tables import TRIGGERS, VirtualTables, read_virtual_tables

_ROWID_NAMES: Final = ("rowid", "_rowid_", "oid")
_DEFERRED: Final = re.compile(r"DEFERRABLE\s+INITIALLY\s+DEFERRED", re.IGNORECASE)
_REFERENCES: Final = re.compile(r"\bREFERENCES\b", re.IGNORECASE)
_ON_CONFLICT: Final = re.compile(r"\bON\s+CONFLICT\s+(FAIL|ROLLBACK)\b", re.IGNORECASE)
_RESOLVES: Final = re.compile(r"\bON\s+CONFLICT\s+(IGNORE|REPLACE)\b", re.IGNORECASE)


FILL_OTHERWISE: Final = "Make the trigger use only NEW and OLD, or fill the table from the application."


class Index(NamedTuple):
    """One index of a table, including those that SQLite creates for constraints."""

    name: str
    columns: tuple[str, ...]  # "" stands for an expression
    collations: tuple[str, ...]
    is_unique: bool
    is_partial: bool
    is_key: bool  # it enforces the primary key. A key that is the rowid has no index

    @property
    def is_computed(self) -> bool:
        return self.is_partial or "" in self.columns

    @property
    def is_plain(self) -> bool:
        """Whether it has every row, and compares the stored values byte by byte."""
        return not self.is_partial and all(collation.upper() == "BINARY" for collation in self.collations)


@dataclass(frozen=True, slots=True, eq=False)
class SQLiteTable(TableSchema):
    """A TableSchema with SQLite's statements for its rows. It is immutable, so their texts are cached."""

    # An INTEGER PRIMARY KEY without AUTOINCREMENT, in lower case, or "". SQLite continues from its highest value.
    rowid_key: str = field(default="", kw_only=True)

    @lru_cache(maxsize=1024)  # noqa: B019
    def select(self) -> str:
        """Return a query for all rows, in the form in which they are hashed."""
        # The plus makes each column an expression, so that detect_types converters leave it unchanged.
        selected = ", ".join(f"+{quoted(column)} AS c{number}" for number, column in enumerate(self.columns))
        return f"SELECT {selected} FROM main.{quoted(self.name)}"

    def select_by_key(self) -> str:
        return f"{self.select()} WHERE {self._equalities(self.key, ' AND ')}"

    @lru_cache(maxsize=1024)  # noqa: B019
    def insert(self) -> str:
        listed = ", ".join(map(quoted, self.columns))
        return f"INSERT INTO main.{quoted(self.name)} ({listed}) VALUES ({', '.join('?' * len(self.columns))})"

    def delete_by_key(self) -> str:
        return f"DELETE FROM main.{quoted(self.name)} WHERE {self._equalities(self.key, ' AND ')}"

    def update_by_key(self, changed: Sequence[int]) -> str:
        assignments = self._equalities(tuple(changed), ", ")
        return f"UPDATE main.{quoted(self.name)} SET {assignments} WHERE {self._equalities(self.key, ' AND ')}"

    @lru_cache(maxsize=1024)  # noqa: B019
    def _equalities(self, positions: tuple[int, ...], separator: str) -> str:
        return separator.join(f"{quoted(self.columns[position])} = ?" for position in positions)


def affinity(declared: str) -> str:
    """Return a declared type's affinity, following section 3.1 of https://www.sqlite.org/datatype3.html."""
    declared = declared.upper()
    if "INT" in declared:
        return "INTEGER"
    if any(word in declared for word in ("CHAR", "CLOB", "TEXT")):
        return "TEXT"
    if "BLOB" in declared or not declared:
        return "BLOB"
    return "REAL" if any(word in declared for word in ("REAL", "FLOA", "DOUB")) else "NUMERIC"


def is_numeric(declared: str) -> bool:
    return affinity(declared) not in ("TEXT", "BLOB")


def _comparable_type(declared: str, sql: str) -> type | None:
    # Under a collation, two different strings may compare equal.
    found = {"INTEGER": int, "TEXT": str}.get(affinity(declared))
    return None if found is str and re.search(r"\bCOLLATE\b", sql, re.IGNORECASE) else found


def _unique_positions(indexes: list[Index], positions: dict[str, int], key: tuple[int, ...]) -> frozenset[int]:
    """See TableSchema.unique. A generated column has no position, so it counts as an expression."""
    unique = [index for index in indexes if index.is_unique]
    if any(index.is_partial or not positions.keys() >= set(index.columns) for index in unique):
        return frozenset(positions.values())
    return frozenset(key).union(positions[column] for index in unique for column in index.columns)


class Schema:
    """The tables of one connection's main database, as they are at `version` (PRAGMA schema_version)."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._cursor = connection.cursor(sqlite3.Cursor)
        self._cursor.row_factory = None
        # The version at which everything below was read, or -1 if unknown.
        self.version = -1
        self._table_schemas: dict[str, SQLiteTable] = {}
        # Lowercase parent name -> the foreign keys that refer to it, or None if not read yet.
        self._referring: dict[str, list[ForeignKey]] | None = None
        # Table -> has_plain_references().
        self._plain: dict[str, bool] = {}
        self._orphan_queries: dict[ForeignKey, str] = {}
        # These are None until they are read.
        self._stored: dict[str, tuple[str, str]] | None = None  # see _declaration()
        self._has_triggers: bool | None = None
        self._triggered: set[str] | None = None
        self._virtual_tables: VirtualTables | None = None
        # True from the start of fixed() until it ends or forget() is called. refresh() then does nothing.
        self._is_fixed = False

    def refresh(self) -> bool:
        """Clear the cache if the schema has changed, and return whether it has."""
        if self._is_fixed:
            return False
        (version,) = self._rows("PRAGMA main.schema_version")[0]
        if version == self.version:
            return False
        self.forget()
        self.version = version
        return True

    @contextlib.contextmanager
    def fixed(self) -> Iterator[None]:
        """Read the schema version only once, for a block in which the schema cannot change."""
        self.refresh()
        self._is_fixed = True
        try:
            yield
        finally:
            self._is_fixed = False

    def forget(self) -> None:
        self._is_fixed = False
        self.version = -1
        self._table_schemas.clear()
        self._plain.clear()
        self._orphan_queries.clear()
        self._referring = None
        self._has_triggers = self._stored = None
        self._virtual_tables = self._triggered = None

    def table(self, name: str) -> SQLiteTable:
        """Return a table's schema. Raises UnsupportedTable, or KeyError if the table does not exist."""
        table_schema = self._table_schemas.get(name)
        if table_schema is None:
            table_schema = self._table_schemas[name] = self._load(name)
        return table_schema

    def find(self, name: str) -> SQLiteTable | None:
        """Return None for a view or a missing or unsupported table. A write to it raises the actual error."""
        try:
            return self.table(name)
        except (KeyError, UnsupportedTable):
            return None

    def table_names(self) -> list[str]:
        """Replicated tables, sorted."""
        rows = self._rows("SELECT name FROM main.sqlite_master WHERE type = 'table' ORDER BY name")
        return [name for (name,) in rows if is_replicated(name) and name not in self.virtual_tables]

    @property
    def virtual_tables(self) -> VirtualTables:
        """The virtual tables, which each host maintains locally."""
        if self._virtual_tables is None:
            self._virtual_tables = read_virtual_tables(self._rows)
        return self._virtual_tables

    def has_triggers(self) -> bool:
        """Return whether the project has any triggers, on tables or views."""
        if self._has_triggers is None:
            self._has_triggers = bool(self._rows("SELECT 1 FROM main.sqlite_master WHERE type = 'trigger' LIMIT 1"))
        return self._has_triggers

    @property
    def triggered(self) -> set[str]:
        """Tables whose triggers may write to ordinary tables, or refuse rows."""
        if self._triggered is None:
            self._triggered = {table for name, table, _ in self._rows(TRIGGERS) if name not in self.virtual_tables.pure}
        return self._triggered

    def is_view(self, name: str) -> bool:
        return bool(self._rows("SELECT 1 FROM main.sqlite_master WHERE type = 'view' AND name = ?", name))

    def supported_tables(self) -> list[SQLiteTable]:
        """Return the tables that can be replicated, sorted by name."""
        return list(filter(None, map(self.find, self.table_names())))

    def definitions(self) -> dict[str, Definition]:
        """Map each table to the SQL and root pages of the table itself, and of its indexes and triggers."""
        found: dict[str, Definition] = {}
        rows = self._rows("SELECT tbl_name, name, rootpage, sql FROM main.sqlite_master ORDER BY tbl_name, type, name")
        spelled = {sql: table for _, table, sql in self._rows(TRIGGERS)}
        for typed, name, place, sql in rows:
            table = spelled.get(sql, typed)
            if is_replicated(table) and table not in self.virtual_tables.shadows:
                own, rest = found.get(table, ("", ""))
                text = f"{name}\0{place}\0{sql}\0"
                found[table] = Definition(text, rest) if name == table and not own else Definition(own, rest + text)
        return found

    def referring_to(self, parent: str) -> list[ForeignKey]:
        """Foreign keys of any table that refer to `parent`."""
        if self._referring is None:
            self._referring = {}
            for name in self.table_names():
                for key in self.foreign_keys(name):
                    self._referring.setdefault(key.parent.lower(), []).append(key)
        return self._referring.get(parent.lower(), [])

    def has_plain_references(self, name: str) -> bool:
        """Whether all foreign keys from and to this table are plain."""
        found = self._plain.get(name)
        if found is None:
            keys = [*self.foreign_keys(name), *self.referring_to(name)]
            found = self._plain[name] = all(key.is_plain for key in keys)
        return found

    def orphan_query(self, key: ForeignKey) -> str:
        """Return a query for a child row that has the values in its parameters, and no parent.

        As in SQLite's own check, values are compared with the affinity and collation of the parent's columns.
        """
        if key not in self._orphan_queries:
            self._orphan_queries[key] = self._make_orphan_query(key)
        return self._orphan_queries[key]

    def _make_orphan_query(self, key: ForeignKey) -> str:
        collations = {}
        for index in self.indexes(key.parent):
            if index.is_unique and sorted(index.columns) == sorted(key.parent_columns):
                collations = dict(zip(index.columns, index.collations, strict=True))
        of_child, of_parent = self.declared_types(key.table), self.declared_types(key.parent)
        has_values, is_parent = [], []
        for number, (child, parent) in enumerate(zip(key.columns, key.parent_columns, strict=True), 1):
            column = f"child.{quoted(child)}"
            has_value = f"{column} = ?{number} COLLATE {quoted(collations.get(parent, 'BINARY'))}"
            if is_numeric(of_parent.get(parent, "")) and not is_numeric(of_child[child]):
                has_value = f"({has_value} OR {column} = CAST(?{number} AS NUMERIC))"
            has_values.append(has_value)
            is_parent.append(f"parent.{quoted(parent)} = +{column}")  # the plus removes the child's affinity
        return (
            f"SELECT 1 FROM main.{quoted(key.table)} AS child WHERE {' AND '.join(has_values)} AND NOT EXISTS "
            f"(SELECT 1 FROM main.{quoted(key.parent)} AS parent WHERE {' AND '.join(is_parent)}) LIMIT 1"
        )

    def _rows(self, sql: str, *parameters: object) -> list[tuple[Any, ...]]:
        return self._cursor.execute(sql, parameters).fetchall()

    def _load(self, name: str) -> SQLiteTable:
        sql = self.definition(name)
        if not sql:
            raise KeyError(name)
        self._check_supported(name, sql)
        info = self._rows(f"PRAGMA main.table_xinfo({quoted(name)})")
        stored = [row for row in info if row[6] == 0]
        columns = tuple(row[1] for row in stored)
        in_key = sorted((row[5], position) for position, row in enumerate(stored) if row[5])
        key = tuple(position for _, position in in_key)
        indexes = self.indexes(name)
        has_index_of_key = any(index.is_key for index in indexes)
        # In a rowid table, SQLite allows NULL as a primary key, even in several rows. A key that is the rowid or is NOT
        # NULL is safe.
        if any(not stored[position][3] for position in key) and has_index_of_key:
            key = ()
        hidden_key = not key
        if hidden_key:
            columns = (self._rowid_name(name, {row[1].lower() for row in info}), *columns)
            key = (0,)
        positions = {column: position for position, column in enumerate(columns)}
        autoincrement = columns[key[0]] if re.search(r"\bAUTOINCREMENT\b", sql, re.IGNORECASE) else ""
        is_rowid = not (autoincrement or hidden_key or has_index_of_key)
        described = [name, list(columns), [row[2] for row in stored], list(key)]
        return SQLiteTable(
            name=name,
            columns=columns,
            key=key,
            hidden_key=hidden_key,
            unique=_unique_positions(indexes, positions, key),
            foreign_keys=tuple(self.foreign_keys(name)),
            autoincrement=autoincrement,
            comparable={row[1]: kind for row in stored if (kind := _comparable_type(row[2], sql))},
            digest=hashlib.blake2b(msgspec.msgpack.encode(described), digest_size=8).digest(),
            positions=positions,
            indexes=[(index.columns if index.is_plain else ("",), index.is_unique) for index in indexes],
            watched=self.virtual_tables.watched(name, columns),
            resolves=bool(_RESOLVES.search(sql)),
            rowid_key=columns[key[0]].lower() if is_rowid else "",
        )

    def indexes(self, name: str) -> list[Index]:
        found = []
        for _, index, is_unique, origin, is_partial in self._rows(f"PRAGMA main.index_list({quoted(name)})"):
            parts = [row for row in self._rows(f"PRAGMA main.index_xinfo({quoted(index)})") if row[5]]
            columns, collations = tuple(row[2] or "" for row in parts), tuple(row[4] for row in parts)
            found.append(Index(index, columns, collations, bool(is_unique), bool(is_partial), origin == "pk"))
        return found

    def _check_supported(self, name: str, sql: str) -> None:
        if name in self.virtual_tables:
            raise UnsupportedTable(
                f"table {name!r} is a virtual table or part of one, so each host maintains its own rows. Write to the "
                "virtual table itself, or to the tables that fill it."
            )
        if reason := self.virtual_tables.refused.get(name):
            raise UnsupportedTable(f"{reason}, so it cannot be replicated. {FILL_OTHERWISE}")
        if match := _ON_CONFLICT.search(sql):
            raise UnsupportedTable(
                f"table {name!r} declares {match.group(0)}, which keeps part of a failed statement. "
                "Declare ON CONFLICT ABORT, IGNORE or REPLACE."
            )
        if not can_switch_triggers_off() and name in self.triggered:
            names = ", ".join(repr(trigger) for trigger, table, _ in self._rows(TRIGGERS) if table == name)
            raise UnsupportedTable(
                f"table {name!r} has triggers ({names}) that would fire again on every node, and this version of "
                "Python cannot disable them. Use Python 3.12 or newer, or move their logic into the application."
            )

    def _rowid_name(self, name: str, taken: set[str]) -> str:
        for candidate in _ROWID_NAMES:
            if candidate not in taken:
                return candidate
        raise UnsupportedTable(
            f"table {name!r} has no primary key and its columns hide its rowid. Give it a primary key."
        )

    def definition(self, name: str) -> str:
        """Return the table's CREATE statement, or "" if the table does not exist."""
        spelled, sql = self._declaration(name)
        return sql if spelled == name else ""

    def _declaration(self, name: str) -> tuple[str, str]:
        """Return a table's declared name and its CREATE statement. Like SQLite, this ignores the case of ASCII."""
        sql = "SELECT name, sql FROM main.sqlite_master WHERE type = 'table'"
        if self._is_fixed:  # sqlite_master has no index, so a search for each table would take quadratic time
            self._stored = self._stored or {row[0]: row for row in self._rows(sql)}
            if name in self._stored:
                return self._stored[name]
        return next(iter(self._rows(f"{sql} AND name = ? COLLATE NOCASE", name)), (name, ""))

    def declared_types(self, name: str) -> dict[str, str]:
        """Map each column to its declared type. The result is empty if the table does not exist."""
        return {row[1]: row[2] for row in self._rows(f"PRAGMA main.table_xinfo({quoted(name)})")}

    def required(self, name: str) -> set[str]:
        """The columns that are declared NOT NULL."""
        return {row[1] for row in self._rows(f"PRAGMA main.table_xinfo({quoted(name)})") if row[3]}

    def foreign_keys(self, name: str) -> list[ForeignKey]:
        """Return the table's foreign keys, including invalid ones."""
        sql = self.definition(name)
        all_deferred = len(_REFERENCES.findall(sql)) <= len(_DEFERRED.findall(sql))
        parts: dict[int, list[tuple[Any, ...]]] = {}
        for row in self._rows(f"PRAGMA main.foreign_key_list({quoted(name)})"):
            parts.setdefault(row[0], []).append(row)
        found = []
        for rows in parts.values():
            rows.sort(key=lambda row: row[1])
            parent, to = self._referred_to(rows[0][2], [row[4] for row in rows])
            plain = all_deferred and rows[0][5:7] == ("NO ACTION", "NO ACTION")
            found.append(ForeignKey(name, tuple(row[3] for row in rows), parent, to, plain))
        return found

    def _referred_to(self, parent: str, columns: list[str | None]) -> tuple[str, tuple[str, ...]]:
        """Return the parent table and columns as declared, because REFERENCES may use different letter case."""
        info = self._rows(f"PRAGMA main.table_xinfo({quoted(parent)})")
        spelled: dict[str, str] = {row[1].lower(): row[1] for row in info}
        if None in columns:  # REFERENCES without columns means the primary key
            to = [row[1] for row in sorted((row for row in info if row[5]), key=lambda row: row[5])]
        else:
            to = [spelled.get(column.lower(), column) for column in columns if column is not None]
        return self._declaration(parent)[0], tuple(to)
