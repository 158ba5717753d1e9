"""PostgreSQL table schemas, read from the catalog for capture and apply.

A table in the project's own schema is identified by its name, and any other by `schema.table`. A row image is the text
of the row's columns in order, excluding generated columns. In a table without a primary key, the whole image identifies
the row. A Schema belongs to one connection and is not thread-safe.

Tests: test_statements.py and test_transaction.py in tests/backends/postgresql.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import compress
from typing import Any, Final, NamedTuple

import msgspec
import psycopg

from raftlog.backends.postgresql.capture.row_text import Image, fields, record
from raftlog.backends.postgresql.capture.settings import query
from raftlog.state_machine.transactions.table_schema import (
    OWN_TABLES_SQL,
    READ_ONLY_EXTENSION_SQL,
    TableSchema,
    quoted,
)

_BUILT_IN_VALUE: Final = re.compile(r"pg_catalog\.(?!_?reg)")

_TABLE: Final = """
SELECT c.oid, n.nspname, c.relname, c.relrowsecurity OR EXISTS (
        SELECT 1 FROM pg_trigger t WHERE t.tgrelid = c.oid AND NOT t.tgisinternal AND t.tgname NOT LIKE 'raftlog\\_%%')
    OR EXISTS (SELECT 1 FROM pg_rewrite r WHERE r.ev_class = c.oid), c.relkind = 'm'
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'm') AND """
# Nothing here depends on the session's search_path, so every host describes a table in the same way. Nothing locks
# the table, as pg_get_expr() would: a commit runs this after PREPARE, and would wait for its own transaction.
_COLUMNS: Final = """
SELECT a.attname, a.attnum, concat_ws(' ', tn.nspname, t.typname, a.atttypmod),
    quote_ident(tn.nspname) || '.' || quote_ident(t.typname), t.typname, a.attgenerated <> '',
    a.attidentity <> '' OR coalesce(d.adbin::text ~ format(':funcid %%s ', 'pg_catalog.nextval'::regproc::oid), false)
FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid JOIN pg_namespace tn ON tn.oid = t.typnamespace
LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
WHERE a.attrelid = %s AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum"""
_INDEXES: Final = """
SELECT i.indisprimary, i.indpred IS NOT NULL OR i.indexprs IS NOT NULL,
    (i.indkey::int2[])[0:i.indnkeyatts - 1]::int[], i.indisexclusion
FROM pg_index i WHERE i.indrelid = %s AND (i.indisunique OR i.indisexclusion) ORDER BY i.indexrelid"""
REPLICATED: Final = f"""c.relkind = 'r' AND c.relpersistence = 'p' AND c.relname NOT IN ({OWN_TABLES_SQL})
    AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'raftlog') AND NOT {READ_ONLY_EXTENSION_SQL}"""
WITH_ROWS: Final = REPLICATED.replace("= 'r'", "IN ('r', 'm')")  # including materialized views
_NAMES: Final = f"""
SELECT n.nspname, c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE {REPLICATED}"""

# Functions that may write, including those of extensions.
_VOLATILE: Final = """
SELECT p.proname FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
WHERE p.provolatile = 'v' AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'raftlog')"""
# Tables whose triggers or rules run on a write.
_TRIGGERED: Final = """
SELECT relname FROM pg_class WHERE oid IN (SELECT ev_class FROM pg_rewrite WHERE ev_type <> '1')
    OR oid IN (SELECT tgrelid FROM pg_trigger WHERE NOT tgisinternal AND tgname NOT LIKE 'raftlog\\_%')"""
_REFERENCED: Final = """
SELECT n.nspname, c.relname FROM pg_constraint k JOIN pg_class c ON c.oid = k.{other}
JOIN pg_namespace n ON n.oid = c.relnamespace WHERE k.contype = 'f' AND k.{own} = %s::regclass"""
# A view counts if it uses any of the others, or another view. The project's objects have OIDs from 16384.
_ON_PRIMARY: Final = r"""
WITH calls AS (
    SELECT oid, proname FROM pg_proc p WHERE proname <> 'set_config' AND (provolatile = 'v' AND prorettype <> 2281
        OR proname IN ('now', 'statement_timestamp', 'transaction_timestamp', 'age', 'pg_backend_pid')
        OR proname ~ '^(txid_|pg_current_(xact|snap))'
        OR provolatile = 's' AND oid >= 16384 AND pronamespace::regnamespace::text <> 'raftlog' AND NOT EXISTS (
            SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_proc'::regclass, p.oid, 'e'))))
SELECT proname || '()' FROM calls UNION ALL SELECT relname FROM pg_class WHERE relkind = 'S'
UNION ALL SELECT unnest('{pg_locks,pg_stat_activity,pg_sequences,pg_prepared_xacts}'::text[])
UNION ALL SELECT relname FROM pg_rewrite r JOIN pg_class c ON c.oid = ev_class WHERE c.oid >= 16384 AND relkind = 'v'
    AND (ev_action::text ~ 'SQLVALUEFUNCTION|:hasForUpdate true' OR EXISTS (
        SELECT FROM regexp_matches(ev_action::text, ':(funcid|relid) (\d+)', 'g') AS used
        WHERE used[2]::oid <> c.oid AND used[2]::oid IN (
            SELECT oid FROM calls UNION ALL SELECT oid FROM pg_class WHERE relkind IN ('v', 'S'))))"""


class _Column(NamedTuple):
    """One row of _COLUMNS."""

    name: str
    number: int
    declared: str
    cast: str
    type_name: str
    is_generated: bool
    is_automatic: bool


@dataclass(frozen=True, eq=False)
class PostgreSQLTable(TableSchema):
    """A TableSchema whose statements are PostgreSQL's."""

    # Quoted, with its schema.
    sql_name: str
    # The type of each column, as in a cast.
    types: tuple[str, ...]
    # For each column in the text of a row: whether images have it. They leave generated columns out.
    is_stored: tuple[bool, ...]
    # It has the project's own triggers, rules or policies, so a statement on it may read anything.
    is_opaque: bool
    # A materialized view: its rows come from a query.
    is_view: bool
    # A column may hold names of database objects (regclass, regconfig), whose text depends on the search_path.
    may_name_objects: bool

    sends_old_rows = True

    def as_text(self, row: str = "raftlog_row") -> str:
        """SQL for the text of a row, as the capture trigger writes it."""
        return f"raftlog.row_text({row})" if self.may_name_objects else f"{row}::text"

    def image(self, literal: str) -> Image:
        """Convert the text of a whole row to its image."""
        return tuple(compress(fields(literal), self.is_stored))

    def literal(self, image: Sequence[Any]) -> str:
        """The text of a whole row with this image; generated columns are NULL in it."""
        if len(self.columns) == len(self.is_stored):
            return record(image)
        values = iter(image)
        return record(next(values) if is_stored else None for is_stored in self.is_stored)

    # Statements. Keys are passed as one text array per column, and rows as one array of row literals.

    def key_parameters(self, rows: Sequence[Sequence[Any]]) -> list[Any]:
        """Return the parameters that identify `rows`, which begin with a key. Without a primary key, pass one row."""
        if self.hidden_key:
            return [record(rows[0][: len(self.key)])]
        return [[row[number] for row in rows] for number in range(len(self.key))]

    def select_by_key(self) -> str:
        """SQL that returns (1-based key number, row text). Without a primary key, one row if there is a match."""
        if self.hidden_key:
            return f"SELECT 1 FROM ONLY {self.sql_name} AS raftlog_row WHERE {self.image_text} = %s LIMIT 1"
        return (
            f"SELECT given.number, {self.as_text()} FROM {self._keys_given} "
            f"JOIN ONLY {self.sql_name} AS raftlog_row ON {self._key_matches('raftlog_row')}"
        )

    def insert(self) -> str:
        listed = ", ".join(map(quoted, self.columns))
        values = ", ".join(f"given.{quoted(name)}" for name in self.columns)
        return f"INSERT INTO {self.sql_name} ({listed}) OVERRIDING SYSTEM VALUE SELECT {values} FROM {self._rows_given}"

    @cached_property
    def insert_one(self) -> str:
        """Like insert(), for the text of one row."""
        return self.insert().replace(self._rows_given, self._row_given)

    def update_if_unchanged(self, changed: Sequence[int]) -> str:
        """Parameters: the new text of the row, its old key, and the text of its old image."""
        return f"{self._update(changed, 'raftlog_row')} FROM {self._row_given} WHERE {self._is_unchanged}"

    @cached_property
    def delete_if_unchanged(self) -> str:
        """Parameters: the key, and the text of the image."""
        return f"DELETE FROM ONLY {self.sql_name} AS raftlog_row WHERE {self._is_unchanged}"

    @cached_property
    def _is_unchanged(self) -> str:
        return f"{self._has_key} AND {self.image_text} = %s"

    @cached_property
    def _has_key(self) -> str:
        key = (f"raftlog_row.{quoted(self.columns[at])} = %s::text::{self.types[at]}" for at in self.key)
        return " AND ".join(key)

    def update_from_rows(self, changed: Sequence[int]) -> str:
        """SQL that updates rows whose keys don't change."""
        key = " AND ".join(f"target.{name} = given.{name}" for name in self.names(self.key))
        return f"{self._update(changed)} FROM {self._rows_given} WHERE {key}"

    def update_by_old_key(self, changed: Sequence[int]) -> str:
        """SQL that updates one row. Parameters: its new text, then its old key_parameters()."""
        if self.hidden_key:
            return f"{self._update(changed)} FROM {self._rows_given} WHERE target.ctid = {self._one}"
        keys = self._keys_given.replace("AS given", "AS old_key")
        key = self._key_matches("target").replace("given.", "old_key.")
        return f"{self._update(changed)} FROM {self._rows_given}, {keys} WHERE {key}"

    def delete_by_key(self) -> str:
        if self.hidden_key:
            return f"DELETE FROM ONLY {self.sql_name} WHERE ctid = {self._one}"
        return (
            f"DELETE FROM ONLY {self.sql_name} AS target USING {self._keys_given} WHERE {self._key_matches('target')}"
        )

    def names(self, positions: Sequence[int], prefix: str = "") -> list[str]:
        return [prefix + quoted(self.columns[position]) for position in positions]

    def _update(self, changed: Sequence[int], alias: str = "target") -> str:
        assignments = ", ".join(f"{name} = given.{name}" for name in self.names(changed))
        return f"UPDATE ONLY {self.sql_name} AS {alias} SET {assignments}"

    @cached_property
    def _keys_given(self) -> str:
        arrays = ", ".join(f"%s::text[]::{self.types[position]}[]" for position in self.key)
        names = ", ".join(f"k{number}" for number in range(len(self.key)))
        return f"unnest({arrays}) WITH ORDINALITY AS given ({names}, number)"

    def _key_matches(self, alias: str) -> str:
        return " AND ".join(f"{alias}.{name} = given.k{number}" for number, name in enumerate(self.names(self.key)))

    @cached_property
    def _rows_given(self) -> str:
        """The array is sent in binary, because escaping a large value would hold the GIL for seconds."""
        return f"unnest(%b::text[]::{self.sql_name}[]) AS given"

    @cached_property
    def _row_given(self) -> str:
        return f"(SELECT (%s::{self.sql_name}).*) AS given"

    @cached_property
    def image_text(self) -> str:
        return self.as_text(f"ROW({', '.join(self.names(range(len(self.columns)), 'raftlog_row.'))})")

    @cached_property
    def _one(self) -> str:
        return f"(SELECT ctid FROM ONLY {self.sql_name} AS raftlog_row WHERE {self.image_text} = %s LIMIT 1)"


@dataclass
class Catalog:
    """The tables as of one schema entry, loaded lazily.

    Connections share it (sessions.py). That is safe because the dicts only grow, and concurrent loads agree.
    """

    by_oid: dict[int, PostgreSQLTable] = field(default_factory=dict)
    by_name: dict[str, PostgreSQLTable] = field(default_factory=dict)
    names: dict[str, frozenset[str]] = field(default_factory=dict)  # query -> the names that it returned


class Schema:
    """The tables as one connection sees them: after entry `version`, the last one that changed the schema."""

    def __init__(self, cursor: psycopg.Cursor, schema: str) -> None:
        self._cursor = cursor
        self.project_schema = schema
        self.default_path = f"{{{schema}}}"  # under which entries are applied, in the form of SearchPath.schemas
        # -1: not known, or this transaction has changed the schema. Changes: refresh_to(), share(), forget().
        self.version = -1
        self._catalog = Catalog()  # the tables at `version`

    def refresh_to(self, version: int) -> None:
        if version != self.version:
            self.forget()
            self.version = version

    def share(self, version: int, catalog: Catalog) -> None:
        """From now on use a catalog together with other connections, until forget()."""
        self.version, self._catalog = version, catalog

    def forget(self) -> None:
        self.version, self._catalog = -1, Catalog()

    def name(self, schema: str, table: str) -> str:
        return table if schema == self.project_schema else f"{schema}.{table}"

    def sql_name(self, name: str) -> str:
        return ".".join(map(quoted, self._split(name)))

    def table(self, name: str) -> PostgreSQLTable:
        """Raises KeyError if there is no such table."""
        table_schema = self._catalog.by_name.get(name)
        return table_schema or self._load("n.nspname = %s AND c.relname = %s", *self._split(name))

    def table_by_oid(self, oid: int) -> PostgreSQLTable:
        return self._catalog.by_oid.get(oid) or self._load("c.oid = %s", oid)

    def find(self, name: str) -> PostgreSQLTable | None:
        try:
            return self.table(name)
        except KeyError:
            return None

    def _split(self, name: str) -> tuple[str, str]:
        schema, _, table = name.rpartition(".")
        return schema or self.project_schema, table

    def table_names(self) -> list[str]:
        """Replicated tables, sorted."""
        return sorted(self.name(*row) for row in query(self._cursor, _NAMES))

    def code(self) -> tuple[frozenset[str], frozenset[str]]:
        """Return the names of the project's functions that may write, and of its tables with triggers or rules."""
        return self._names(_VOLATILE), self._names(_TRIGGERED)

    def _names(self, sql: str) -> frozenset[str]:
        if sql not in self._catalog.names:
            self._catalog.names[sql] = frozenset(name for (name,) in query(self._cursor, sql))
        return self._catalog.names[sql]

    def needs_primary(self, words: frozenset[str], calls: frozenset[str]) -> bool:
        """Return whether a query with these names and calls may lock, write, or depend on its server."""
        names = self._names(_ON_PRIMARY)
        return not names.isdisjoint(words) or any(f"{name}()" in names for name in calls)

    def referenced(self, table: PostgreSQLTable, *, is_parent: bool) -> set[str]:
        """Return the tables on the other side of a table's foreign keys."""
        own, other = ("confrelid", "conrelid") if is_parent else ("conrelid", "confrelid")
        return {
            self.name(*row) for row in query(self._cursor, _REFERENCED.format(own=own, other=other), table.sql_name)
        }

    def views(self) -> frozenset[str]:
        return self._names("SELECT relname FROM pg_class WHERE relkind IN ('v', 'm')")

    def _load(self, where: str, *parameters: object) -> PostgreSQLTable:
        found = query(self._cursor, _TABLE + where, *parameters)
        if not found:
            raise KeyError(parameters[-1])
        oid, schema, table, is_opaque, is_view = found[0]
        rows = [_Column(*row) for row in query(self._cursor, _COLUMNS, oid)]
        stored = [row for row in rows if not row.is_generated]
        positions = {row.name: position for position, row in enumerate(stored)}
        by_number = {row.number: position for position, row in enumerate(stored)}
        key, unique = self._indexes(oid, by_number, len(stored))
        if any(stored[position].type_name.startswith("_") for position in key):  # an array has no array type of its own
            key = ()
        if not key:
            unique = frozenset(positions.values())
        name = self.name(schema, table)
        automatic = [row for row in stored if row.is_automatic]
        described = [name, [row.name for row in rows], [row.declared for row in rows], list(key)]
        table_schema = PostgreSQLTable(
            name=name,
            columns=tuple(positions),
            key=key or tuple(range(len(stored))),
            hidden_key=not key,
            unique=unique,
            foreign_keys=(),
            autoincrement=automatic[0].name if automatic else "",
            comparable={},
            digest=hashlib.blake2b(msgspec.msgpack.encode(described), digest_size=8).digest(),
            positions=positions,
            indexes=(),
            sql_name=f"{quoted(schema)}.{quoted(table)}",
            types=tuple(row.cast for row in stored),
            is_stored=tuple(not row.is_generated for row in rows),
            is_opaque=is_opaque,
            is_view=is_view,
            may_name_objects=not all(_BUILT_IN_VALUE.match(row.cast) for row in stored),
        )
        table_schema = self._catalog.by_oid.setdefault(oid, table_schema)
        self._catalog.by_name[name] = table_schema
        return table_schema

    def _indexes(self, oid: int, by_number: dict[int, int], width: int) -> tuple[tuple[int, ...], frozenset[int]]:
        """Positions of the key and of all columns that make a row unique."""
        key: tuple[int, ...] = ()
        unique: set[int] = set()
        for is_primary, is_partial, numbers, is_exclusion in query(self._cursor, _INDEXES, oid):
            positions = tuple(by_number[number] for number in numbers if number in by_number)
            is_stored = len(positions) == len(numbers)
            unique.update(positions if is_stored and not (is_partial or is_exclusion) else range(width))
            if is_primary and is_stored:  # also WITHOUT OVERLAPS, since equal periods overlap
                key = positions
        return key, frozenset(unique)
