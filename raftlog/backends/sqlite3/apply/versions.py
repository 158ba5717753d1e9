"""Stores row and table versions (apply/transactions/versions.py) in SQLite."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from raftlog.apply.transactions.versions import BaseVersions

_CHUNK: Final = 500  # IDs in one query, which is well below SQLite's limit on parameters
_ROW_VERSIONS: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_rows (name text NOT NULL, id bigint NOT NULL, changed bigint NOT NULL, "
    "PRIMARY KEY (name, id)){options}"
)


class Versions(BaseVersions):
    """The versions in the main database of one connection."""

    vendor = "sqlite"
    placeholder = "?"
    schema_prefix = "main."
    row_tables = (_ROW_VERSIONS,)

    def _stored_row(self, name: str, ids: Sequence[int]) -> int:
        return max(self._newest(name, ids[start : start + _CHUNK]) for start in range(0, len(ids), _CHUNK))

    def _newest(self, name: str, ids: Sequence[int]) -> int:
        placeholders = ",".join("?" * len(ids))
        sql = f"SELECT max(changed) FROM {{}}raftlog_rows WHERE name = ? AND id IN ({placeholders})"
        [(newest,)] = self._rows(sql, name, *ids)
        return newest or 0

    def _store_tables(self, rows: Sequence[tuple[Any, ...]]) -> None:
        self._store("raftlog_tables", rows)

    def _store_rows(self, versions: Mapping[str, Mapping[int, int]], pruned: Mapping[str, int]) -> None:
        self._store("raftlog_rows", sorted((name, *row) for name, rows in versions.items() for row in rows.items()))
        for name, floor in pruned.items():
            self._cursor.execute("DELETE FROM main.raftlog_rows WHERE name = ? AND changed <= ?", (name, floor))

    def _store(self, table: str, rows: Sequence[tuple[Any, ...]]) -> None:
        if rows:
            placeholders = ",".join("?" * len(rows[0]))
            self._cursor.executemany(f"REPLACE INTO main.{table} VALUES ({placeholders})", rows)
