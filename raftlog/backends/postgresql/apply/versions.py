"""PostgreSQL storage for row and table versions (apply/transactions/versions.py).

Only one connection at a time applies entries: that of the node's apply thread or, when entries are applied inline, the
holder of the advisory lock.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from raftlog.apply.metadata.applied import CURRENT_ROW
from raftlog.apply.transactions import versions
from raftlog.backends.postgresql.apply.pipeline import Pipeline
from raftlog.backends.postgresql.schema.column_types import identifier

# Table -> its columns with their types. Those before `changed` are the key.
_COLUMNS: Final = {
    "raftlog_tables": {
        "name": "text",
        **dict.fromkeys(versions.TableVersions._fields, "bigint"),
        "fingerprint": "bytea",
    },
    "raftlog_rows": {"name": "text", "id": "bigint", "changed": "bigint"},
}


class Versions(versions.BaseVersions):
    """`schema` holds raftlog's tables. Every statement names it, because the search_path may not include it."""

    vendor = "postgresql"
    placeholder = "%s"
    current_row = CURRENT_ROW
    _cursor: Pipeline

    def __init__(self, cursor: Pipeline, schema: str) -> None:
        super().__init__(cursor)
        self.own = f"{identifier(schema)}."

    def forget(self) -> None:
        super().forget()
        self._checkpoint: dict[str, versions.TableVersions] | None = None  # raftlog_tables, once a pipeline has read it

    def _stored_table(self, name: str) -> versions.TableVersions:
        if not self._cursor.defers:
            return super()._stored_table(name)
        if self._checkpoint is None:
            self._checkpoint = self._stored_tables()
        return self._checkpoint.get(name, versions.NO_VERSIONS)

    def close(self, index: int) -> bytes:
        recent = self.open()
        checkpoint, due = self._checkpoint, self._due.tables
        encoded = super().close(index)
        if self._cursor.defers:  # the next transaction continues from here, unless this one fails
            self._open, self._checkpoint = recent, checkpoint
            if checkpoint is not None:
                checkpoint.update(due)
        return encoded

    def _write(self, sql: str, parameters: Sequence[object]) -> None:
        self._cursor.defer(sql, parameters)

    def _stored_row(self, name: str, ids: Sequence[int]) -> None:
        """Nothing is certified on PostgreSQL, so rows have no versions."""

    def _store(self, table: str, rows: Sequence[tuple[Any, ...]]) -> None:
        if rows:
            columns = list(_COLUMNS[table])
            key, others = ", ".join(columns[: columns.index("changed")]), columns[columns.index("changed") :]
            arrays = ", ".join(f"%s::{kind}[]" for kind in _COLUMNS[table].values())
            sql = f"INSERT INTO {self.own}{table} SELECT * FROM unnest({arrays}) ON CONFLICT ({key}) DO UPDATE SET "
            sql += ", ".join(f"{column} = excluded.{column}" for column in others)
            self._cursor.defer(sql, [list(column) for column in zip(*rows, strict=True)])
