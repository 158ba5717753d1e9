"""Stores row and table versions (apply/transactions/versions.py) in SQLite."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from raftlog.apply.transactions.versions import BaseVersions


class Versions(BaseVersions):
    """The versions in the main database of one connection."""

    vendor = "sqlite"
    placeholder = "?"
    own = "main."

    def _stored_row(self, name: str, ids: Sequence[int]) -> Any:
        sql = "SELECT max(changed) FROM {}raftlog_rows WHERE name = ? AND id IN "
        chunks = (ids[start : start + 500] for start in range(0, len(ids), 500))
        return max(self._rows(f"{sql}({','.join('?' * len(some))})", name, *some)[0][0] or 0 for some in chunks)

    def _store(self, table: str, rows: Sequence[tuple[Any, ...]]) -> None:
        if rows:
            self._cursor.executemany(f"REPLACE INTO main.{table} VALUES ({','.join('?' * len(rows[0]))})", rows)
