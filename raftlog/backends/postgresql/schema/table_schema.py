"""PostgreSQL table schemas, read from the catalog for capture and apply.

A table in the project's own schema is identified by its name, and any other by `schema.table`. A part that contains a
dot or a double quote is quoted as in SQL. A row image is the text of the row's columns in order, excluding generated
columns. In a table without a primary key, the whole image identifies the row. A Schema belongs to one connection and is
not thread-safe.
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

from raftlog.apply.transactions.table_schema import OWN_TABLES_SQL, TableSchema, quoted
from raftlog.backends.postgresql.capture.row_text import Image, fields
from raftlog.backends.postgresql.capture.settings import query
from raftlog.backends.postgresql.schema.column_types import DESCRIPTION, ColumnType, identifier
from raftlog.backends.postgresql.sql.session_effects import NO_EFFECTS, SessionEffects, of_stored_code

_BUILT_IN_VALUE: Final = re.compile(r'"pg_catalog"\."(?!_?reg)')
_PART: Final = r'(?:"(?:[^"]|"")+"|[^."]+)'
_TABLE_NAME: Final = re.compile(rf"(?:({_PART})\.)?({_PART})")

# The OID, schema and name of each table, and PostgreSQLTable.is_opaque and is_view.
_TABLES: Final = """
SELECT c.oid, n.nspname, c.relname, c.relrowsecurity OR EXISTS (
        SELECT 1 FROM pg_trigger t WHERE t.tgrelid = c.oid AND NOT t.tgisinternal AND t.tgname NOT LIKE 'raftlog\\_%%')
    OR EXISTS (SELECT 1 FROM pg_rewrite r WHERE r.ev_class = c.oid), c.relkind = 'm'
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'm')"""
_TABLE_BY_NAME: Final = f"""{_TABLES} AND n.nspname = %s AND c.relname = %s"""
_TABLE_BY_OID: Final = f"""{_TABLES} AND c.oid = %s"""
# The columns of a table, as the fields of a _Column. Parameter: its OID.
# Nothing here depends on the session's search_path, so every host describes a table in the same way. Nothing locks
# the table, as pg_get_expr() would: a commit runs this after PREPARE, and would wait for its own transaction.
_COLUMNS: Final = f"""
SELECT a.attname, a.attnum, concat_ws(' ', tn.nspname, t.typname, a.atttypmod), a.attgenerated <> '',
    a.attidentity = 'a',
    a.attidentity <> '' OR coalesce(d.adbin::text ~ format(':funcid %%s ', 'pg_catalog.nextval'::regproc::oid), false),
    description.*
FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid JOIN pg_namespace tn ON tn.oid = t.typnamespace
LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum, LATERAL ({DESCRIPTION}) AS description
WHERE a.attrelid = %s AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum"""
# The indexes of a table, as the fields of an _Index. Parameter: its OID.
_INDEXES: Final = """
SELECT i.indisprimary, i.indisunique OR i.indisexclusion,
    i.indpred IS NULL AND i.indexprs IS NULL AND NOT i.indisexclusion, (i.indkey::int2[])[0:i.indnkeyatts - 1]::int[]
FROM pg_index i WHERE i.indrelid = %s ORDER BY i.indexrelid"""
# The condition that pg_class c is an extension's table that the role cannot write, and so cannot give triggers or rows.
IS_READ_ONLY_EXTENSION: Final = """(NOT has_table_privilege(session_user, c.oid, 'INSERT, UPDATE, DELETE, TRUNCATE')
    AND EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e')))"""
# The condition that pg_class c is one of the project's unlogged tables or sequences, which cannot be replicated.
IS_UNLOGGED: Final = """relpersistence = 'u' AND relkind IN ('r', 'p', 'S')
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))"""
# The condition that pg_class c in pg_namespace n is permanent, and belongs to the project.
_IS_OF_PROJECT: Final = f"""c.relpersistence = 'p' AND c.relname NOT IN ({OWN_TABLES_SQL})
    AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'raftlog') AND NOT {IS_READ_ONLY_EXTENSION}"""
# The condition that it is a replicated table.
IS_REPLICATED: Final = f"""c.relkind = 'r' AND {_IS_OF_PROJECT}"""
# The condition that it is a replicated table or a materialized view.
HAS_ROWS: Final = f"""c.relkind IN ('r', 'm') AND {_IS_OF_PROJECT}"""
_NAMES: Final = f"""
SELECT n.nspname, c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE {IS_REPLICATED}"""

# Functions that may write, including those of extensions.
_VOLATILE: Final = """
SELECT p.proname FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
WHERE p.provolatile = 'v' AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'raftlog')"""
# Pairs of a relation and another one that a statement on it may reach.
_PASSES_ON: Final = """
    SELECT inhparent, inhrelid FROM pg_inherits
    UNION ALL SELECT confrelid, conrelid FROM pg_constraint
    WHERE contype = 'f' AND NOT (confdeltype IN ('a', 'r') AND confupdtype IN ('a', 'r'))
    UNION ALL SELECT ev_class, refobjid FROM pg_rewrite r
    JOIN pg_depend ON (classid, objid, refclassid) = ('pg_rewrite'::regclass, r.oid, 'pg_class'::regclass)
    WHERE r.oid >= 16384"""
# Tables and views on which a write may run triggers or rules, also those of a table that the write is passed on to.
_TRIGGERED: Final = f"""
WITH RECURSIVE passes_on (source, target) AS ({_PASSES_ON}), triggered (id) AS (
    SELECT ev_class FROM pg_rewrite WHERE ev_type <> '1'
    UNION SELECT tgrelid FROM pg_trigger WHERE NOT tgisinternal AND tgname NOT LIKE 'raftlog\\_%'
    UNION SELECT source FROM passes_on JOIN triggered ON id = target
)
SELECT relname FROM pg_class WHERE oid IN (TABLE triggered)"""
# The name, source and language of each function that may leave something in a session.
# Extensions such as PostGIS have many functions with dynamic SQL, none of which is meant to change the session.
# A body in BEGIN ATOMIC is reduced to its calls, because printing it would lock its tables.
_SOURCES: Final = r"""
SELECT proname, coalesce((
    SELECT string_agg(called.proname || '()', ', ') FROM regexp_matches(p.prosqlbody::text, ':funcid (\d+)', 'g') AS id
    JOIN pg_proc called ON called.oid = id[1]::oid), prosrc), lanname
FROM pg_proc p JOIN pg_language l ON l.oid = prolang
WHERE p.oid >= 16384 AND pronamespace::regnamespace::text <> 'raftlog' AND lanname NOT IN ('c', 'internal')
    AND (prosrc ~* 'set_config|advisory_lock' OR NOT EXISTS (
        SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_proc'::regclass, p.oid, 'e')))"""
# Pairs of a relation and a function or relation that it uses. pg_depend leaves out PostgreSQL's own functions.
_USES: Final = f"""
WITH parts (classid, objid, relation) AS (
    SELECT tableoid, oid, tgrelid FROM pg_trigger UNION ALL SELECT tableoid, oid, ev_class FROM pg_rewrite
    UNION ALL SELECT tableoid, oid, adrelid FROM pg_attrdef UNION ALL SELECT tableoid, oid, polrelid FROM pg_policy)
SELECT relname, proname FROM parts JOIN pg_depend USING (classid, objid) JOIN pg_class c ON c.oid = relation
JOIN pg_proc p ON (refclassid, refobjid) = (p.tableoid, p.oid)
UNION SELECT a.relname, b.relname FROM ({_PASSES_ON}) AS passes_on (source, target)
JOIN pg_class a ON a.oid = source JOIN pg_class b ON b.oid = target"""
_DEFERRABLE_TRIGGERS: Final = "SELECT tgname FROM pg_trigger WHERE tgdeferrable AND NOT tgisinternal"
# The tables whose foreign keys refer to a table. Parameter: its OID.
_REFERRING_TABLES: Final = """
SELECT n.nspname, c.relname FROM pg_constraint k JOIN pg_class c ON c.oid = k.conrelid
JOIN pg_namespace n ON n.oid = c.relnamespace WHERE k.contype = 'f' AND k.confrelid = %s"""
# The tables to which a table's foreign keys refer. Parameter: its OID.
_REFERENCED_TABLES: Final = """
SELECT n.nspname, c.relname FROM pg_constraint k JOIN pg_class c ON c.oid = k.confrelid
JOIN pg_namespace n ON n.oid = c.relnamespace WHERE k.contype = 'f' AND k.conrelid = %s"""
# The relations, and the functions with "()" after their names, whose results depend on the server or that may write.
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
        WHERE used[2]::oid <> c.oid AND used[2]::oid = ANY (ARRAY(
            SELECT oid FROM calls UNION ALL SELECT oid FROM pg_class WHERE relkind IN ('v', 'S')))))"""


class _Column(NamedTuple):
    """A column as the catalog describes it."""

    name: str
    number: int
    declared: str
    is_generated: bool
    is_always_identity: bool
    is_automatic: bool
    type: ColumnType

    @classmethod
    def of(cls, row: Sequence[Any]) -> _Column:
        own = len(cls._fields) - 1
        return cls._make([*row[:own], ColumnType.of(*row[own:])])


class _Index(NamedTuple):
    """An index as the catalog describes it."""

    is_primary: bool
    is_unique: bool  # or an exclusion constraint
    is_plain: bool  # it only compares the values of columns, in all rows
    numbers: list[int]  # of its columns


@dataclass(frozen=True, eq=False)
class PostgreSQLTable(TableSchema):
    """A TableSchema with the parts of PostgreSQL's statements (row_sql.py). They call the table `raftlog_row`."""

    oid: int  # on this server
    # For statements, with its schema. It is not valid as a regclass.
    sql_name: str
    types: tuple[ColumnType, ...]
    # For each column in the text of a row: whether images have it. They leave generated columns out.
    is_stored: tuple[bool, ...]
    # The columns that are GENERATED ALWAYS AS IDENTITY. They count as unique, because no UPDATE can set them.
    always_identity: frozenset[int]
    # The columns that some index has, but that none begins with.
    trailing: frozenset[int]
    # It has the project's own triggers, rules or policies, so a statement on it may read anything.
    is_opaque: bool
    # A materialized view: its rows come from a query.
    is_view: bool
    # A column may hold names of database objects (regclass, regconfig), whose text depends on the search_path.
    may_name_objects: bool

    def image(self, literal: str) -> Image:
        """Convert the text of a whole row to its image."""
        return tuple(compress(fields(literal), self.is_stored))

    @cached_property
    def image_text(self) -> str:
        """SQL for the text of a row's image, with the same values as capture gives them."""
        row = f"ROW({', '.join(self.names(range(len(self.columns)), 'raftlog_row.'))})"
        return f"raftlog.row_text({row})" if self.may_name_objects else f"{row}::text"

    def parse_image(self, text: str) -> Image:
        """Convert a value of image_text."""
        return fields(text) if self.columns else ()

    @property
    def rows(self) -> str:
        return f"ONLY {self.sql_name} AS raftlog_row"

    def names(self, positions: Sequence[int], prefix: str = "") -> list[str]:
        return [prefix + identifier(self.columns[position]) for position in positions]

    def comparable_column(self, position: int) -> str:
        return self.types[position].without_domain(f"raftlog_row.{identifier(self.columns[position])}")


def _name_part(name: str) -> str:
    return quoted(name) if "." in name or '"' in name else name


def _unquoted(part: str) -> str:
    return part[1:-1].replace('""', '"') if part.startswith('"') else part


def _array_text(element: str) -> str:
    """Return the text of an array with one element."""
    if re.fullmatch(r"\w+", element) and element.upper() != "NULL":
        return f"{{{element}}}"
    escaped = element.replace("\\", "\\\\").replace('"', '\\"')
    return f'{{"{escaped}"}}'


@dataclass
class Catalog:
    """The tables as of one schema entry, loaded lazily.

    Connections share it (sessions/session.py). That is safe because the dicts only grow, and concurrent loads agree.
    """

    by_oid: dict[int, PostgreSQLTable] = field(default_factory=dict)
    by_name: dict[str, PostgreSQLTable] = field(default_factory=dict)
    names: dict[str, frozenset[str]] = field(default_factory=dict)  # query -> the names that it returned
    session_effects: dict[str, SessionEffects] | None = None  # by the name of a function or relation


class Schema:
    """The tables as one connection sees them: after entry `version`, the last one that changed the schema."""

    def __init__(self, cursor: psycopg.Cursor, schema: str) -> None:
        self._cursor = cursor
        self.project_schema = schema
        self.default_path = _array_text(schema)  # under which entries are applied, in the form of SearchPath.schemas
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
        return _name_part(table) if schema == self.project_schema else f"{_name_part(schema)}.{_name_part(table)}"

    def sql_name(self, name: str) -> str:
        """Return the name for a regclass, or for a statement without parameters."""
        return ".".join(map(quoted, self._split(name)))

    def table(self, name: str) -> PostgreSQLTable:
        """Raises KeyError if there is no such table."""
        table_schema = self._catalog.by_name.get(name)
        return table_schema or self._load(_TABLE_BY_NAME, *self._split(name))

    def table_by_oid(self, oid: int) -> PostgreSQLTable:
        return self._catalog.by_oid.get(oid) or self._load(_TABLE_BY_OID, oid)

    def find(self, name: str) -> PostgreSQLTable | None:
        try:
            return self.table(name)
        except KeyError:
            return None

    def _split(self, name: str) -> tuple[str, str]:
        if (match := _TABLE_NAME.fullmatch(name)) is None:
            raise KeyError(name)
        schema = _unquoted(match[1]) if match[1] else self.project_schema
        return schema, _unquoted(match[2])

    def table_names(self) -> list[str]:
        """Replicated tables, sorted."""
        return sorted(self.name(*row) for row in query(self._cursor, _NAMES))

    def code(self) -> tuple[frozenset[str], frozenset[str]]:
        """Return the names of the project's functions that may write, and of its tables with triggers or rules."""
        return self._names(_VOLATILE), self._names(_TRIGGERED)

    def session_effects(self, names: frozenset[str]) -> SessionEffects:
        """Return what the project's code may leave in the session of a statement with these names."""
        catalog, effects = self._catalog, NO_EFFECTS
        if catalog.session_effects is None:
            functions = query(self._cursor, _SOURCES)
            catalog.session_effects = of_stored_code(functions, query(self._cursor, _USES) if functions else [])
        for name in catalog.session_effects.keys() & names:
            effects = effects.merge(catalog.session_effects[name])
        return effects

    def has_deferrable_triggers(self) -> bool:
        return bool(self._names(_DEFERRABLE_TRIGGERS))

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
        sql = _REFERRING_TABLES if is_parent else _REFERENCED_TABLES
        return {self.name(*row) for row in query(self._cursor, sql, table.oid)}

    def views(self) -> frozenset[str]:
        return self._names("SELECT relname FROM pg_class WHERE relkind IN ('v', 'm')")

    def _load(self, sql: str, *parameters: object) -> PostgreSQLTable:
        found = query(self._cursor, sql, *parameters)
        if not found:
            raise KeyError(parameters[-1])
        oid, schema, table, is_opaque, is_view = found[0]
        rows = [_Column.of(row) for row in query(self._cursor, _COLUMNS, oid)]
        stored = [row for row in rows if not row.is_generated]
        positions = {row.name: position for position, row in enumerate(stored)}
        by_number = {row.number: position for position, row in enumerate(stored)}
        indexes = [_Index(*row) for row in query(self._cursor, _INDEXES, oid)]
        key, unique = _key_and_unique(indexes, by_number)
        always_identity = frozenset(positions[row.name] for row in stored if row.is_always_identity)
        unique = unique | always_identity if key else frozenset(positions.values())
        trailing = {number for index in indexes for number in index.numbers} - {index.numbers[0] for index in indexes}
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
            oid=oid,
            sql_name=identifier(schema, table),
            types=tuple(row.type for row in stored),
            always_identity=always_identity,
            trailing=frozenset(by_number[number] for number in trailing if number in by_number),
            is_stored=tuple(not row.is_generated for row in rows),
            is_opaque=is_opaque,
            is_view=is_view,
            may_name_objects=not all(_BUILT_IN_VALUE.match(row.type.name) for row in stored),
        )
        table_schema = self._catalog.by_oid.setdefault(oid, table_schema)
        self._catalog.by_name[name] = table_schema
        return table_schema


def _key_and_unique(indexes: list[_Index], by_number: dict[int, int]) -> tuple[tuple[int, ...], frozenset[int]]:
    """Return the positions of the key, and of all columns that make a row unique."""
    key: tuple[int, ...] = ()
    unique: set[int] = set()
    for index in indexes:
        positions = tuple(by_number[number] for number in index.numbers if number in by_number)
        is_stored = len(positions) == len(index.numbers)
        if index.is_unique:
            unique.update(positions if is_stored and index.is_plain else by_number.values())
        if index.is_primary and is_stored:  # also WITHOUT OVERLAPS, since equal periods overlap
            key = positions
    return key, frozenset(unique)
