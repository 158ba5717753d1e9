"""Reads rows from one PostgreSQL snapshot, to check fingerprints and compare with a peer (backends/reading.py).

One thread at a time uses a reader, without a lock. The node cancels a reader that blocks a schema change.
"""

import contextlib
from collections.abc import Iterator, Sequence
from typing import Any, Final

import psycopg
from psycopg.adapt import Transformer
from psycopg.pq import Format
from psycopg.rows import tuple_row

from raftlog.apply.transactions.table_schema import values_at
from raftlog.backends.postgresql.apply.batching_cursor import BatchingCursor
from raftlog.backends.postgresql.apply.table_rows import TableRows
from raftlog.backends.postgresql.apply.versions import Versions
from raftlog.backends.postgresql.catalog import definitions
from raftlog.backends.postgresql.catalog.column_types import identifier
from raftlog.backends.postgresql.catalog.computed import SEARCH_EVERY_SCHEMA, computed_values
from raftlog.backends.postgresql.catalog.rewrites import is_rewritten_since_snapshot
from raftlog.backends.postgresql.catalog.table_schema import PostgreSQLTable, Schema
from raftlog.backends.postgresql.connecting.connection_parameters import NO_TIME_LIMITS
from raftlog.backends.postgresql.connecting.untraced import connect_untraced
from raftlog.backends.postgresql.gate.gate import begin_consistent, has_interrupted_commit
from raftlog.backends.postgresql.own_objects.setup import own_schema
from raftlog.backends.postgresql.sql.row_text import CANONICAL, SEPARATOR, Image, parse_records, record
from raftlog.backends.reading import BaseSnapshot
from raftlog.operations.divergence.definitions import Definitions
from raftlog.operations.divergence.table_reader import COMPUTED, TableRewritten

_TEXT_OID: Final = psycopg.postgres.types["text"].oid
_FILLED_VIEWS: Final = (
    "SELECT n.nspname, c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace "
    "WHERE c.relkind = 'm' AND c.relispopulated AND n.nspname !~ '^raftlog_replaced_'"
)
_BLOCKS_OTHERS: Final = (
    "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY(pg_blocking_pids(pid)))"
)


class TableReader:
    """Implements TableReader of operations/divergence/table_reader.py. Its methods raise psycopg.Error."""

    def __init__(self, parameters: dict[str, Any]) -> None:
        self._connection = connect_untraced(psycopg.Connection, **parameters, row_factory=tuple_row)
        self._cursor = self._connection.cursor()
        self._cursor.execute(NO_TIME_LIMITS)
        for name, value in CANONICAL.items():
            self._cursor.execute(f"SET {name} = '{value}'".encode())
        self._cursor.execute("SET row_security = off")  # a policy then raises an error, instead of hiding rows
        # Kept between snapshots, so that a scan reads the catalog only once.
        self._schema = Schema(self._cursor, own_schema(self._cursor))

    def close(self) -> None:
        self._connection.close()

    def has_interrupted_commit(self) -> bool:
        return has_interrupted_commit(self._connection)

    def definitions(self) -> Definitions:
        """Describe all objects. That locks tables, so this fails rather than risk a deadlock with a migration."""
        with self.snapshot() as snapshot:
            self._cursor.execute("SET LOCAL lock_timeout = 100")
            described = definitions.describe(self._cursor, definitions.inventory(self._cursor))
            major_version = definitions.major_version(self._cursor)
            return Definitions(snapshot.schema_index, major_version, definitions.digests(described))

    @contextlib.contextmanager
    def snapshot(self) -> Iterator[Snapshot]:
        begin_consistent(lambda sql: self._cursor.execute(sql.encode()))
        try:
            self._cursor.execute(SEARCH_EVERY_SCHEMA)  # to plan any query, PostgreSQL reads the functions of indexes
            yield Snapshot(self._cursor, self._schema)
        finally:
            if not self._connection.closed:
                self._cursor.execute("ROLLBACK")


class Snapshot(BaseSnapshot):
    """A consistent view of a PostgreSQL database."""

    _versions: Versions

    def __init__(self, cursor: psycopg.Cursor[Any], schema: Schema) -> None:
        super().__init__(cursor, schema, Versions(BatchingCursor(cursor.connection), schema.project_schema))
        self._cursor = cursor
        self._has_versions = self._value("SELECT to_regclass(%s) IS NOT NULL", schema.sql_name("raftlog_tables"))
        if self._has_versions:
            schema.refresh_to(self._versions.positions().last_schema)
        else:
            schema.forget()

    @property
    def applied_index(self) -> int:
        index: int = self._value(f"SELECT applied_index FROM {self._versions.schema_prefix}raftlog_appliedindex")
        return index

    def _value(self, sql: str, *parameters: object) -> Any:
        row = self._cursor.execute(sql.encode(), parameters).fetchone()
        assert row is not None
        return row[0]

    def stored_fingerprints(self) -> dict[str, bytes]:
        if not self._has_versions:
            return {}
        return {name: versions.fingerprint for name, versions in self._versions.tables().items()}

    def tables(self) -> list[str]:
        names: list[str] = self._schema.table_names()
        return names

    def unreplicated_tables(self) -> list[str]:
        names: list[str] = self._schema.unreplicated_table_names()
        return names

    def images(self, table: str, after: list[Any] | None, upto: list[Any] | None, limit: int) -> list[Any]:
        images = super().images(table, after, upto, limit)
        if not images:
            self._raise_if_rewritten(table)
        return images

    def image(self, table: str, key: list[Any]) -> list[Any] | None:
        image = super().image(table, key)
        if image is None:
            self._raise_if_rewritten(table)
        return image

    def _raise_if_rewritten(self, table: str) -> None:
        if (table_schema := self.table_schema(table)) is None:
            return
        if is_rewritten_since_snapshot(self._cursor.connection, self._schema.sql_name(table_schema.name)):
            raise TableRewritten(f"table {table_schema.name} was truncated or rewritten during the read. Try again")

    def computing_tables(self) -> list[str]:
        """Return the tables that have values which each host computes for itself.

        Populated materialized views are included, because they have no fingerprints.
        """
        views = [self._schema.name(*view) for view in self._cursor.execute(_FILLED_VIEWS).fetchall()]
        return sorted([*super().computing_tables(), *views])

    def blocks_others(self) -> bool:
        return bool(self._value(_BLOCKS_OTHERS))

    def last_written(self, table: str, key: list[Any]) -> int:
        table_schema = self.table_schema(table)
        if table_schema is not None and table_schema.is_view:  # no versions, but REFRESH is a schema entry
            return self._versions.positions().last_schema
        return self._versions.table(table.removesuffix(COMPUTED)).changed  # rows have no versions of their own

    def _computed(self, table_schema: PostgreSQLTable) -> dict[str, str]:
        return {} if table_schema.is_view else computed_values(self._cursor, table_schema.oid)

    def _images(
        self, table_schema: PostgreSQLTable, bounds: Sequence[tuple[str, list[Any]]], limit: int, computed: list[str]
    ) -> list[Image]:
        """Return the first `limit` rows within the bounds in key order, each followed by the `computed` values.

        `limit` does not apply to a table without a key, because its identical rows cannot be told apart.
        """
        if table_schema.hidden_key:
            key = table_schema.image_text
            placeholders = "%s"
            limit_clause = ""
            parameters = [record(values) for _, values in bounds]
        else:
            key = ", ".join(map(table_schema.comparable_column, table_schema.key))
            placeholders = ", ".join(table_schema.types[position].to_compare("%s") for position in table_schema.key)
            limit_clause = f"LIMIT {limit}"
            parameters = [value for _, values in bounds for value in values]
        where = " AND ".join(f"({key}) {operator} ({placeholders})" for operator, _ in bounds) or "true"
        clauses = f"FROM {table_schema.rows} WHERE {where} ORDER BY {key} {limit_clause}"
        return self._select_images(table_schema, computed, clauses, parameters)

    def _select_images(
        self, table_schema: PostgreSQLTable, computed: list[str], clauses: str, parameters: list[Any]
    ) -> list[Image]:
        """Return the images of the rows that `clauses` select, each followed by the `computed` values.

        The server sends a plain value as the same text that it has in a record, so only the values that need a function
        are selected as records.
        """
        naming, width = table_schema.naming_objects, len(table_schema.columns)
        plain = [position for position in range(width) if position not in naming]
        selected = table_schema.names(plain, "raftlog_row.")
        if naming:  # in one record, because each call of the function is slow
            selected.append(f"raftlog.row_text(ROW({', '.join(table_schema.names(naming, 'raftlog_row.'))}))")
        if computed:
            selected.append(f"({self._select_computed(table_schema, computed)})")
        images = self._fetch_texts(f"SELECT {', '.join(selected)} {clauses}", parameters)
        if images and computed:
            images = _expand_records(images, len(selected) - 1)
        if images and naming:
            images = _expand_records(images, len(plain))
            received = [*plain, *naming, *range(width, len(images[0]))]
            images = values_at([received.index(position) for position in sorted(received)], images)
        return images

    def _fetch_texts(self, sql: str, parameters: list[Any]) -> list[Image]:
        """Return each value as the server has sent it. A cast to text differs from that, for example for booleans."""
        # A prepared statement would fail once the type of a column has changed.
        result = self._cursor.execute(sql.encode(), parameters, prepare=False).pgresult
        assert result is not None
        transformer = Transformer(self._cursor)
        transformer.set_pgresult(result, set_loaders=False)
        transformer.set_loader_types([_TEXT_OID] * result.nfields, Format.TEXT)
        return transformer.load_rows(0, result.ntuples, tuple)

    def _select_computed(self, table_schema: PostgreSQLTable, computed: list[str]) -> str:
        """Return a subquery that evaluates these expressions for the current row, as the text of one record."""
        # The row gets its table's name as an alias, because an index may pass the whole row to a function by that name.
        name = identifier(self._value("SELECT relname FROM pg_class WHERE oid = %s", table_schema.oid))
        expressions = ", ".join(computed).replace("%", "%%")
        return f"SELECT ROW({expressions})::text FROM (SELECT raftlog_row.*) AS {name}"

    def _image(self, table_schema: PostgreSQLTable, key: list[Any]) -> list[Any] | None:
        found = TableRows(self._cursor, self._schema).find(table_schema, [key])
        return list(found[0].image) if found else None


def _expand_records(rows: list[Any], position: int) -> list[Image]:
    """Replace the record at this position of each row with its fields."""
    parsed = parse_records(SEPARATOR.join(row[position] for row in rows))
    return [row[:position] + values + row[position + 1 :] for row, values in zip(rows, parsed, strict=True)]
