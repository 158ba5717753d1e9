"""PostgreSQL storage for table versions (apply/transactions/versions.py). Nothing is certified, so rows have none.

Only one connection at a time applies entries: that of the node's apply thread or, when entries are applied inline, the
holder of the advisory lock.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from raftlog.apply.metadata.applied import CURRENT_ROW
from raftlog.apply.transactions import versions
from raftlog.backends.postgresql.apply.batching_cursor import BatchingCursor
from raftlog.backends.postgresql.schema.column_types import identifier

# The columns of raftlog_tables after its key `name`, with their types.
_COLUMNS: Final = dict.fromkeys(versions.TableVersions._fields, "bigint") | {"fingerprint": "bytea"}


class Versions(versions.BaseVersions):
    """`schema` holds raftlog's tables. Every statement names it, because the search_path may not include it."""

    vendor = "postgresql"
    placeholder = "%s"
    current_row = CURRENT_ROW
    _cursor: BatchingCursor

    def __init__(self, cursor: BatchingCursor, schema: str) -> None:
        super().__init__(cursor)
        self.schema_prefix = f"{identifier(schema)}."

    def forget(self) -> None:
        super().forget()
        # The rows of raftlog_tables, once a transaction that defers its statements has read them.
        self._checkpoint: dict[str, versions.TableVersions] | None = None

    def _stored_table(self, name: str) -> versions.TableVersions:
        if not self._cursor.defers:
            return super()._stored_table(name)
        if self._checkpoint is None:
            self._checkpoint = self._stored_tables()
        return self._checkpoint.get(name, versions.NO_VERSIONS)

    def close(self, index: int) -> bytes:
        recent = self.open()
        checkpoint = self._checkpoint
        due = self._due.tables
        encoded = super().close(index)
        if self._cursor.defers:  # the next transaction continues from here, unless this one fails
            self._open = recent
            self._checkpoint = checkpoint
            if checkpoint is not None:
                checkpoint.update(due)
        return encoded

    def _store_tables(self, rows: Sequence[tuple[Any, ...]]) -> None:
        if not rows:
            return
        arrays = ", ".join(f"%s::{column_type}[]" for column_type in ["text", *_COLUMNS.values()])
        assignments = ", ".join(f"{column} = excluded.{column}" for column in _COLUMNS)
        self._cursor.defer(
            f"INSERT INTO {self.schema_prefix}raftlog_tables SELECT * FROM unnest({arrays}) "
            f"ON CONFLICT (name) DO UPDATE SET {assignments}",
            [list(column) for column in zip(*rows, strict=True)],
        )
