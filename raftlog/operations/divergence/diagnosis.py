"""Describes a divergence: the entry after which this database differs, the cause, and the affected rows."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from raftlog.apply.held import Held
from raftlog.apply.metadata.running_hash import HashHistory, first_difference
from raftlog.exceptions import RaftlogError
from raftlog.operations.divergence.differences import (
    MAX_ROWS,
    RowDifference,
    row_difference,
    row_differences,
)
from raftlog.operations.divergence.requests import GetRunningHashes, RunningHashes
from raftlog.operations.divergence.result import BY_HAND, DifferingRow, Divergence
from raftlog.operations.divergence.row_requests import reading
from raftlog.operations.divergence.table_reader import TableReader
from raftlog.operations.divergence.table_sums import (
    ScanEnded,
    remainders,
)
from raftlog.raft.consensus.entries import SCHEMA, TRANSACTION
from raftlog.raft.server.node_request import (
    Send,
    SendToPeer,
)

_KINDS: Final = {TRANSACTION: "transaction", SCHEMA: "schema"}


@dataclass(slots=True)
class Diagnoser:
    """Determines the entry and the rows in which this database first differs.

    The node has already stopped serving, so the search has a time limit and may be inconclusive. Not thread-safe.
    """

    _node_id: str
    _history: HashHistory
    _reader: TableReader | None  # None if rows cannot be read
    _send: SendToPeer
    _peers: list[str]
    # Returns an entry's payload from this node's log, or None if the entry is gone.
    _read_entry: Callable[[int], bytes | None]
    _is_late: Callable[[], bool]

    def _first_difference(self, index: int, peer: str) -> tuple[int, bool]:
        own = self._history
        return first_difference(own.value_at, lambda at: self._running_hashes(peer, at).at, index, own.first_index)

    def overruled_entry(self, differing: int, peer: str) -> int:
        """Return the first entry at which this database differs from `peer`'s if a snapshot may repair it, or else 0.

        That applies to schema entries, and to any entry that succeeded here but failed there (rule: always a result).
        """
        index, is_exact = self._first_difference(differing, peer)
        if not is_exact:
            return 0
        has_failed_there = self._running_hashes(peer, index).failed and not self._history.has_failed_at(index)
        return index if has_failed_there or self._kind_of(index) == "schema" else 0

    def since(self, differing: int, peer: str) -> Divergence:
        """Diagnose a running hash that differs from that of `peer` and the majority at index `differing`."""
        index, is_exact = self._first_difference(differing, peer)
        if is_exact:
            theirs, mine = self._running_hashes(peer, index).differences, self._history.differences_at(index)
            tables = sorted(table for table in mine.keys() | theirs.keys() if mine.get(table) != theirs.get(table))
        else:
            tables = self._all_tables()
        if self._is_changed_by_hand(tables):  # the entry only brought the difference to light
            return self._at_or_before(index, BY_HAND, tables, self._rows(tables, peer), peer)
        if not is_exact:
            return self._at_or_before(index, "unknown", [], self._rows(tables, peer), peer)
        return Divergence(self._node_id, index, True, self._kind_of(index), tables, self._rows(tables, peer), peer)

    def refused(self, held: Held, peer: str) -> Divergence:
        """Diagnose an entry that only this node refused, because of a row that differs from what the log produced."""
        before = held.index - 1
        theirs, mine = self._running_hashes(peer, before).at, self._history.value_at(before)
        if theirs is not None and mine is not None and theirs != mine:
            return self.since(before, peer)
        tables = held.cause.table.split(", ")
        row = None
        if held.cause.key is not None and self._reader is not None:
            compare = partial(row_difference, reading(self._reader), table=tables[0], key=list(held.cause.key))
            row = self._asking(peer, compare)
        rows = [row.without_values()] if row else self._rows(tables, peer)
        return self._at_or_before(held.index, BY_HAND, tables, rows, peer)

    def changed_by_hand(self, table: str, index: int) -> Divergence:
        """Diagnose a table that was found, at `index`, to differ from what the log produced."""
        for peer in self._peers:
            if rows := self._rows([table], peer):
                return self._at_or_before(index, BY_HAND, [table], rows, peer)
        return self._at_or_before(index, BY_HAND, [table], [], "")

    def _at_or_before(
        self, index: int, cause: str, tables: list[str], rows: list[DifferingRow], peer: str
    ) -> Divergence:
        """Return a divergence that began at an unknown entry no later than `index`.

        It names the tables of `rows`, or else `tables`.
        """
        tables = sorted({row.table for row in rows}) or tables
        return Divergence(self._node_id, index, False, cause, tables, rows, peer)

    def _running_hashes(self, peer: str, index: int) -> RunningHashes:
        """Return a peer's answer about its running hash at `index`, or an empty one if the peer does not respond."""
        return self._asking(peer, lambda send: send(GetRunningHashes(index))) or RunningHashes()

    def _all_tables(self) -> list[str]:
        if self._reader is None:
            return []
        with self._reader.snapshot() as snapshot:
            return snapshot.tables()

    def _kind_of(self, index: int) -> str:
        payload = self._read_entry(index)
        return _KINDS.get(payload[0], "unknown") if payload is not None else "unknown"

    def _is_changed_by_hand(self, tables: list[str]) -> bool:
        """Return whether any of the tables fails to match its own checksum."""
        if self._reader is None:
            return False
        with self._reader.snapshot() as snapshot:
            kept = [table for table in snapshot.stored_fingerprints() if table in tables]
        with suppress(ScanEnded):
            return bool(kept) and any(found.is_edit for *_, found in remainders(self._reader, self._check_time, kept))
        return False

    def _check_time(self) -> None:
        if self._is_late():
            raise ScanEnded

    def _rows(self, tables: list[str], peer: str) -> list[DifferingRow]:
        found: list[RowDifference] = []
        if self._reader is None:
            return []
        for table in tables:
            compare = partial(row_differences, reading(self._reader), table=table, is_late=self._is_late)
            found += self._asking(peer, compare) or []
            if len(found) >= MAX_ROWS or self._is_late():
                break
        return [row.without_values() for row in found[:MAX_ROWS]]

    def _asking[Answer](self, peer: str, question: Callable[[Send], Answer]) -> Answer | None:
        """Return the result of `question`, which queries a peer, or None if the peer does not respond."""
        try:
            return question(partial(self._send, peer))
        except RaftlogError, OSError:
            return None
