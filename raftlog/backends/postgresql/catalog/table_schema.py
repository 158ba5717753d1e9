"""PostgreSQL table schemas, read from the catalog for capture and apply.

A table in the project's own schema is identified by its name, and any other by `schema.table`. A part that contains a
dot or a double quote is quoted as in SQL. A row image is the text of the row's columns in order, excluding generated
columns. In a table without a primary key, the whole image identifies the row. A Schema belongs to one connection and is
not thread-safe.
"""

import hashlib
import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import compress
from typing import Any, Final, NamedTuple

import msgspec
import psycopg

from raftlog.apply.transactions.table_schema import OWN_TABLES_SQL, TableSchema, quoted
from raftlog.backends.postgresql.catalog.column_types import DESCRIPTION, ColumnType, identifier
from raftlog.backends.postgresql.catalog.settings import query
from raftlog.backends.postgresql.sql.row_text import SEPARATOR, Image, fields, parse_records
from raftlog.backends.postgresql.sql.session_effects import NO_EFFECTS, SessionEffects, of_stored_code
from raftlog.sql.files import load_sql

_BUILT_IN_VALUE: Final = re.compile(r'"pg_catalog"\."(?!_?reg)')
_PART: Final = r'(?:"(?:[^"]|"")+"|[^."]+)'
_TABLE_NAME: Final = re.compile(rf"(?:({_PART})\.)?({_PART})")

OWN_TRIGGERS_SQL: Final = "'raftlog_insert', 'raftlog_update', 'raftlog_delete', 'raftlog_truncate'"
_SQL: Final = load_sql(
    __name__, description=DESCRIPTION, own_table_names=OWN_TABLES_SQL, own_trigger_names=OWN_TRIGGERS_SQL
)
IS_READ_ONLY_EXTENSION: Final = _SQL["is_read_only_extension"]
IS_IN_EXTENSION: Final = _SQL["is_in_extension"]
IS_UNLOGGED: Final = _SQL["is_unlogged"]
HAS_OWN_TRIGGER: Final = _SQL["has_own_trigger"]
IS_PROJECT_TABLE: Final = _SQL["is_project_table"]
IS_REPLICATED: Final = _SQL["is_replicated"]
ANY_FUNCTION: Final = _SQL["any_function"]
HAS_ROWS: Final = _SQL["has_rows"]
HAS_UNUSUAL_COLUMN: Final = _SQL["has_unusual_column"]

UNKNOWN_VERSION: Final = -1  # see Schema.version

_DEFERRABLE_TRIGGERS: Final = "SELECT tgname FROM pg_trigger WHERE tgdeferrable AND NOT tgisinternal"
_INITIALLY_IMMEDIATE: Final = "SELECT tgname FROM pg_trigger WHERE tgdeferrable AND NOT tginitdeferred"
_INITIALLY_DEFERRED: Final = "SELECT conname FROM pg_constraint WHERE condeferred AND contype <> 't'"


class _Column(NamedTuple):
    """A column as the catalog describes it."""

    name: str
    number: int
    declared: str
    is_generated: bool
    is_always_identity: bool
    type: ColumnType

    @classmethod
    def of(cls, row: Sequence[Any]) -> _Column:
        type_start = len(cls._fields) - 1  # the rest of the row describes the last field, `type`
        return cls._make([*row[:type_start], ColumnType.of(*row[type_start:])])


class _Index(NamedTuple):
    """An index as the catalog describes it."""

    is_primary: bool
    is_unique: bool  # or an exclusion constraint
    is_plain: bool  # the index only compares the values of columns, in all rows
    numbers: list[int]  # of its columns


@dataclass(frozen=True, eq=False)
class PostgreSQLTable(TableSchema):
    """A TableSchema with the parts of PostgreSQL's statements (row_sql.py). They call the table `raftlog_row`."""

    oid: int  # on this server
    # For statements, with its schema. This name is not valid as a regclass.
    sql_name: str
    types: tuple[ColumnType, ...]
    # For each column in the text of a row: whether images have that column. They leave generated columns out.
    is_stored: tuple[bool, ...]
    # The columns that are GENERATED ALWAYS AS IDENTITY. They count as unique, because no UPDATE can set them.
    always_identity: frozenset[int]
    # The columns that are in an index, but are not the first column of any.
    trailing: frozenset[int]
    # The table has the project's own triggers, rules or policies, so a statement on the table may read anything.
    is_opaque: bool
    # A materialized view: its rows come from a query.
    is_view: bool
    # The columns that may hold names of database objects (regclass, regconfig), whose text depends on the search_path.
    naming_objects: tuple[int, ...]
    # The columns that can store a value whose text PostgreSQL rejects (unreadable_values.py).
    may_be_unreadable: tuple[int, ...]
    # The topmost partitioned table above this one, or "" if this is not a partition.
    partition_root: str

    @property
    def name_in_feed(self) -> str:
        return self.partition_root or self.name

    def captured_images(self, records: str) -> list[Image]:
        """Convert the text of whole rows, as capture reports them, to their images."""
        rows = parse_records(records)
        if self.columns and all(self.is_stored):
            return rows
        return [tuple(compress(row, self.is_stored)) for row in rows]

    @cached_property
    def image_text(self) -> str:
        """SQL for the text of a row's image, with the same values as capture gives them."""
        row = f"ROW({', '.join(self.names(range(len(self.columns)), 'raftlog_row.'))})"
        return f"raftlog.row_text({row})" if self.naming_objects else f"{row}::text"

    def parse_image(self, text: str) -> Image:
        """Convert a value of image_text."""
        return fields(text) if self.columns else ()

    def parse_images(self, texts: Collection[str]) -> list[Image]:
        """Convert several values of image_text to images, faster than parse_image() would one by one."""
        return parse_records(SEPARATOR.join(texts)) if self.columns and texts else [()] * len(texts)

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


class CodeNames(NamedTuple):
    """The names by which a statement can reach stored code that may write."""

    functions: frozenset[str]  # volatile ones, of the project or of an extension
    tables: frozenset[str]  # and views, on which a write may run triggers, rules or code that changes the schema
    has_functions: bool  # whether the schema could change through any function, even one that is not named


@dataclass
class Catalog:
    """The tables as of one schema entry, loaded lazily.

    Connections share the catalog (sessions/catalog_cache.py). Sharing is safe because the dicts only grow, and
    concurrent loads agree.
    """

    by_oid: dict[int, PostgreSQLTable] = field(default_factory=dict)
    by_name: dict[str, PostgreSQLTable] = field(default_factory=dict)
    names: dict[str, frozenset[str]] = field(default_factory=dict)  # query -> the names that the query returned
    session_effects: dict[str, SessionEffects] | None = None  # by the name of a function or relation

    @property
    def lacks_functions(self) -> bool:
        """Whether the project is known to have no functions (see CodeNames.has_functions)."""
        return self.names.get(ANY_FUNCTION) == frozenset()


class Schema:
    """The tables as one connection sees them: after entry `version`, the last one that changed the schema."""

    def __init__(self, cursor: psycopg.Cursor, schema: str) -> None:
        self._cursor = cursor
        self.project_schema = schema
        self.default_path = _array_text(schema)  # under which entries are applied, in the form of SearchPath.schemas
        # This is also UNKNOWN_VERSION once this transaction has changed the schema.
        # Changes: refresh_to(), share(), forget().
        self.version = UNKNOWN_VERSION
        self._catalog = Catalog()  # the tables at `version`

    def refresh_to(self, version: int) -> None:
        if version != self.version:
            self.forget()
            self.version = version

    def share(self, version: int, catalog: Catalog) -> None:
        """Use a catalog that other connections share, until forget() is called."""
        self.version = version
        self._catalog = catalog

    def forget(self) -> None:
        self.version = UNKNOWN_VERSION
        self._catalog = Catalog()

    def name(self, schema: str, table: str) -> str:
        return _name_part(table) if schema == self.project_schema else f"{_name_part(schema)}.{_name_part(table)}"

    def sql_name(self, name: str) -> str:
        """Return the name for a regclass, or for a statement without parameters."""
        return ".".join(map(quoted, self._split(name)))

    def table(self, name: str) -> PostgreSQLTable:
        """Return the schema of the table with this name. Raises KeyError if there is no such table."""
        table_schema = self._catalog.by_name.get(name)
        return table_schema or self._load(_SQL["table_by_name"], *self._split(name))

    def table_by_oid(self, oid: int) -> PostgreSQLTable:
        return self._catalog.by_oid.get(oid) or self._load(_SQL["table_by_oid"], oid)

    def find(self, name: str) -> PostgreSQLTable | None:
        try:
            return self.table(name)
        except KeyError:
            return None

    def find_by_oid(self, oid: int) -> PostgreSQLTable | None:
        try:
            return self.table_by_oid(oid)
        except KeyError:
            return None

    def _split(self, name: str) -> tuple[str, str]:
        if (match := _TABLE_NAME.fullmatch(name)) is None:
            raise KeyError(name)
        schema = _unquoted(match[1]) if match[1] else self.project_schema
        return schema, _unquoted(match[2])

    def table_names(self) -> list[str]:
        """Return the names of the replicated tables, sorted."""
        return sorted(self.name(*row) for row in query(self._cursor, _SQL["table_names"]))

    def unreplicated_table_names(self) -> list[str]:
        """Return the names of the tables that another program has created, sorted."""
        return sorted(self.name(*row) for row in query(self._cursor, _SQL["unreplicated_table_names"]))

    def partition_roots(self) -> dict[int, str]:
        """Return the topmost partitioned table above each partition, by the partition's OID."""
        return {oid: self.name(*root) for oid, root in query(self._cursor, _SQL["partition_roots"]) if root}

    def other_relations(self) -> frozenset[str]:
        """Return the unqualified names of views, system catalogs and other relations that are not replicated tables."""
        return self._names(_SQL["other_relations"])

    def code_names(self) -> CodeNames:
        return CodeNames(
            functions=self._names(_SQL["volatile_functions"]),
            tables=self._names(_SQL["triggered_relations"]),
            has_functions=bool(self._names(ANY_FUNCTION)),
        )

    def session_effects(self, names: frozenset[str]) -> SessionEffects:
        """Return what the project's code may leave in the session of a statement with these names."""
        catalog = self._catalog
        if catalog.session_effects is None:
            functions = query(self._cursor, _SQL["function_sources"])
            uses = query(self._cursor, _SQL["uses"]) if functions else []
            catalog.session_effects = of_stored_code(functions, uses)
        effects = NO_EFFECTS
        for name in catalog.session_effects.keys() & names:
            effects = effects.merge(catalog.session_effects[name])
        return effects

    def has_deferrable_triggers(self) -> bool:
        return bool(self._names(_DEFERRABLE_TRIGGERS))

    def has_initially_immediate(self) -> bool:
        """Return whether any constraint or trigger is DEFERRABLE INITIALLY IMMEDIATE."""
        return bool(self._names(_INITIALLY_IMMEDIATE))

    def initially_deferred(self) -> frozenset[str]:
        """Return the names of the constraints, other than triggers, that are INITIALLY DEFERRED."""
        return self._names(_INITIALLY_DEFERRED)

    def _names(self, sql: str) -> frozenset[str]:
        """Return the names that a query selects. The query runs only once for each version of the schema."""
        if sql not in self._catalog.names:
            self._catalog.names[sql] = frozenset(name for (name,) in query(self._cursor, sql))
        return self._catalog.names[sql]

    def needs_primary(self, words: frozenset[str], calls: frozenset[str]) -> bool:
        """Return whether a query with these names and calls may lock, write, or depend on its server."""
        if not (words or calls):
            return False
        names = self._names(_SQL["names_that_need_primary"])
        return not names.isdisjoint(words) or any(f"{name}()" in names for name in calls)

    def may_use_sequence(self, words: frozenset[str], calls: frozenset[str]) -> bool:
        """Return whether a write with these names and calls may use a sequence, apart from defaults and triggers."""
        names = self._names(_SQL["names_that_may_use_sequences"])
        return not names.isdisjoint(words) or any(f"{name}()" in names for name in calls)

    def sequence_columns(self, tables: Collection[str]) -> set[str]:
        """Return the columns whose default may use a sequence, in the tables of any schema that have these names."""
        return {name for (name,) in query(self._cursor, _SQL["sequence_columns"], list(tables))}

    def referenced(self, table: PostgreSQLTable, *, is_parent: bool) -> set[str]:
        """Return the tables on the other side of a table's foreign keys."""
        sql = _SQL["referring_tables"] if is_parent else _SQL["referenced_tables"]
        return {self.name(*row) for row in query(self._cursor, sql, table.oid)}

    def views(self) -> frozenset[str]:
        return self._names("SELECT relname FROM pg_class WHERE relkind IN ('v', 'm')")

    def _load(self, sql: str, *parameters: object) -> PostgreSQLTable:
        """Read the table that `sql` finds from the catalog, and cache the table. Raises KeyError if there is none."""
        found = query(self._cursor, sql, *parameters)
        if not found:
            raise KeyError(parameters[-1])
        oid, schema, table, is_opaque, is_view, root = found[0]
        name = self.name(schema, table)

        # A column's number is PostgreSQL's attnum. The column's position is its place in a row image.
        columns = [_Column.of(row) for row in query(self._cursor, _SQL["columns"], oid)]
        stored = [column for column in columns if not column.is_generated]
        positions = {column.name: position for position, column in enumerate(stored)}
        by_number = {column.number: position for position, column in enumerate(stored)}
        always_identity = frozenset(positions[column.name] for column in stored if column.is_always_identity)

        indexes = [_Index(*row) for row in query(self._cursor, _SQL["indexes"], oid)]
        key, unique = _key_and_unique(indexes, by_number)
        if key:
            unique |= always_identity
        else:  # the whole image identifies a row
            unique = frozenset(positions.values())
        indexed = {number for index in indexes for number in index.numbers}
        trailing = indexed - {index.numbers[0] for index in indexes}

        of_other_types = tuple(at for at, each in enumerate(stored) if not _BUILT_IN_VALUE.match(each.type.name))
        doubtful = query(self._cursor, _SQL["columns_that_may_be_unreadable"], oid) if of_other_types else []

        # Hosts compare a digest of this definition, to check that a table is the same as on the primary.
        definition = [name, [column.name for column in columns], [column.declared for column in columns], list(key)]
        table_schema = PostgreSQLTable(
            name=name,
            columns=tuple(positions),
            key=key or tuple(range(len(stored))),
            hidden_key=not key,
            unique=unique,
            foreign_keys=(),
            autoincrement="",
            comparable={},
            digest=hashlib.blake2b(msgspec.msgpack.encode(definition), digest_size=8).digest(),
            positions=positions,
            indexes=(),
            oid=oid,
            sql_name=identifier(schema, table),
            types=tuple(column.type for column in stored),
            always_identity=always_identity,
            trailing=frozenset(by_number[number] for number in trailing if number in by_number),
            is_stored=tuple(not column.is_generated for column in columns),
            is_opaque=is_opaque,
            is_view=is_view,
            naming_objects=of_other_types,
            may_be_unreadable=tuple(positions[column] for (column,) in doubtful if column in positions),
            partition_root=self.name(*root) if root else "",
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
