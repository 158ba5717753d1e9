"""Remembers the rows that transactions have conflicted on, and decides which locks an attempt takes (rule: row locks).

A row is *contested* for a while after a transaction of this process has conflicted on it. Even a first attempt then
locks the row. That costs little if nobody else wants it, and otherwise saves a retry.
"""

from __future__ import annotations

from collections.abc import Container, Hashable, Iterable
from math import inf
from typing import Final

from raftlog.raft.coordinator.messages import RowName
from raftlog.utils import clock

CONTESTED_FOR: Final = 30.0  # seconds
MAX_NOTED: Final = 4096
ANY_TABLE: Final = ""
ROW_ATTEMPTS: Final = 2  # later attempts also take the cluster's write lock, because row locks stop no other writer

# When this process last had a conflict on each table, on each RowName, and in each (work, table, whether the work
# writes that table). There is no lock, because a lost update only costs one more attempt.
_noted: dict[Hashable, float] = {}


def is_contested(what: Hashable) -> bool:
    """Return whether this process has recently had a conflict on a table or a row."""
    return what in _noted and clock.monotonic() - _noted.get(what, -inf) < CONTESTED_FOR


class Contention:
    """What the attempts at one piece of work have conflicted on. `work` is a function, or a method and a path."""

    def __init__(self, work: Hashable = None) -> None:
        self.work = work
        # The rows that the next attempt locks -> whether exclusively.
        self.rows: dict[RowName, bool] = {}
        self._needs_write_lock = False
        self.transaction: int | None = None  # which transaction of an attempt conflicted last, counted from 1

    def note(self, rows: Iterable[RowName], written: Container[str]) -> None:
        """Record a conflict on these rows. `written` has the tables that the transaction writes, in lower case."""
        if len(_noted) >= MAX_NOTED:
            _noted.clear()
        now = clock.monotonic()
        for row in rows:
            table, row_id = row
            is_exclusive = self.rows.get(row, False) or table.lower() in written
            if row_id is None and not is_exclusive:  # the table's writers lock their rows at most, and would not wait
                self._needs_write_lock = True
            else:
                self.rows[row] = is_exclusive
                _noted.update(dict.fromkeys([ANY_TABLE, table, row, (self.work, table, is_exclusive)], now))

    def needs_write_lock(self, attempt: int) -> bool:
        """Return whether row locks have not helped, or cannot help."""
        return attempt > (ROW_ATTEMPTS if self.rows and not self._needs_write_lock else 1)

    def mode_of_reads(self, table: str) -> bool | None:
        """Return whether a plain query locks the table's contested rows exclusively, or None if it does not lock them.

        Only work that has conflicted on the table does, because most work that reads a row never writes anything.
        """
        return next((mode for mode in (True, False) if is_contested((self.work, table, mode))), None)
