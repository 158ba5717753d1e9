"""Keeps the column names of every schema that a table has had, to display old entries (rule: column names).

An entry has only positions and a digest of its table's schema. A schema entry also has the names for the digests that
it introduces, which each host adds to the replicated table `raftlog_columnnames`. Rows are never removed.
"""

from collections.abc import Iterable
from typing import Any, Final

import msgspec

from raftlog.apply.transactions.table_schema import TableSchema
from raftlog.apply.transactions.write_set import ColumnNames

COLUMN_NAMES_TABLE: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_columnnames (digest {bytes} NOT NULL PRIMARY KEY, encoded {bytes} NOT NULL)"
    "{options}"
)


def column_names_of(table_schemas: Iterable[TableSchema | None]) -> list[ColumnNames]:
    """Return the column names of each table schema. None stands for a dropped table, and is left out."""
    return [ColumnNames(each.digest, each.columns, each.key) for each in table_schemas if each is not None]


class ColumnNameStore:
    """The table `raftlog_columnnames`, inside the transaction of a driver's cursor."""

    def __init__(self, cursor: Any, schema_prefix: str, placeholder: str) -> None:
        self._cursor = cursor
        table = f"{schema_prefix}raftlog_columnnames"
        self._insert = f"INSERT INTO {table} VALUES ({placeholder}, {placeholder}) ON CONFLICT DO NOTHING"
        self._select = f"SELECT encoded FROM {table} WHERE digest = {placeholder}"

    def add(self, column_names: Iterable[ColumnNames]) -> None:
        for each in column_names:
            self._cursor.execute(self._insert, (each.digest, msgspec.msgpack.encode(each)))

    def find(self, digest: bytes) -> ColumnNames | None:
        rows = self._cursor.execute(self._select, (digest,)).fetchall()
        return msgspec.msgpack.decode(rows[0][0], type=ColumnNames) if rows else None
