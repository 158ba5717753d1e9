"""Stores row and table versions (apply/transactions/versions.py) in SQLite."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from raftlog.apply.transactions.versions import BaseVersions

_CHUNK: Final = 500  # IDs in one query, which is well below SQLite's limit on parameters


class Versions(BaseVersions):
    """The versions in the main database of one connection."""

    vendor = "sqlite"
    placeholder = "?"
    own = "main."

    def _stored_row(self, name: str, ids: Sequence[int]) -> Any:
        return max(self._newest(name, ids[start : start + _CHUNK]) for start in range(0, len(ids), _CHUNK))

    def _newest(self, name: str, ids: Sequence[int]) -> int:
        placeholders = ",".join("?" * len(ids))
        sql = f"SELECT max(changed) FROM {{}}raftlog_rows WHERE name = ? AND id IN ({placeholders})"
        [(newest,)] = self._rows(sql, name, *ids)
        return newest or 0

    def _store(self, table: str, rows: Sequence[tuple[Any, ...]]) -> None:
        if rows:
            placeholders = ",".join("?" * len(rows[0]))
            self._cursor.executemany(f"REPLACE INTO main.{table} VALUES ({placeholders})", rows)
