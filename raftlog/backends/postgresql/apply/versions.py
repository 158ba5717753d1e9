"""PostgreSQL storage for table versions (apply/transactions/versions.py). Nothing is certified, so rows have none.

Only one connection at a time applies entries: that of the node's apply thread or, when entries are applied inline, the
holder of the advisory lock.
"""

from collections.abc import Mapping
from typing import Final

from raftlog.apply.metadata.applied import CURRENT_ROW
from raftlog.apply.transactions import versions
from raftlog.backends.postgresql.apply.batching_cursor import BatchingCursor
from raftlog.backends.postgresql.catalog.column_types import identifier

_TABLE_VERSIONS: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_tables (name text PRIMARY KEY, changed bigint NOT NULL, "
    "schema_changed bigint NOT NULL, fingerprint bytea NOT NULL, unhashed bigint NOT NULL)"
)
_STORE: Final = (
    "INSERT INTO {}raftlog_tables SELECT * FROM unnest(%s::text[], %s::bigint[], %s::bigint[], %s::bytea[], "
    "%s::bigint[]) ON CONFLICT (name) DO UPDATE SET changed = excluded.changed, "
    "schema_changed = excluded.schema_changed, fingerprint = excluded.fingerprint, unhashed = excluded.unhashed"
)


class Versions(versions.BaseVersions):
    """Reads and writes the table versions in a PostgreSQL database.

    `schema` holds raftlog's tables. Every statement names it, because the search_path may not include it.
    """

    vendor = "postgresql"
    placeholder = "%s"
    current_row = CURRENT_ROW
    checkpoint_tables = (_TABLE_VERSIONS,)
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

    def _store_tables(self, tables: Mapping[str, versions.TableVersions]) -> None:
        rows = [
            (name, each.changed, each.schema_changed, each.fingerprint, each.unhashed) for name, each in tables.items()
        ]
        if rows:
            self._cursor.defer(_STORE.format(self.schema_prefix), [list(column) for column in zip(*rows, strict=True)])
