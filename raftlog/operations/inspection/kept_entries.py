"""Reads the applied entries that are still kept: from this host's log, and before that from the archive."""

from __future__ import annotations

import bisect
import datetime
from collections.abc import Iterator
from typing import Final, NamedTuple

from raftlog.conf import Settings
from raftlog.exceptions import HistoryUnavailable
from raftlog.operations.backup.histories import StoredHistory, choose_history, find_histories
from raftlog.operations.backup.names import LogPosition
from raftlog.operations.backup.storage import BackupStorage
from raftlog.operations.backup.store import BackupStore
from raftlog.operations.inspection.read_log import LogSource, agrees_with
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.snapshots.signing import signing_keys
from raftlog.utils import clock

# Entry 1 is a cluster's first configuration. The log of an adopted database begins after that entry.
FIRST_WRITE: Final = 2
WRITE_TIMEOUT: Final = 2.0  # seconds for the log's file to get an entry that this host has applied
POLL_INTERVAL: Final = 0.02


class _UsablePiece(NamedTuple):
    """The range of an archived file that belongs to this cluster's log. A restore may have undone the rest."""

    first_index: int
    last_index: int
    history: StoredHistory


class KeptEntries:
    """The entries up to `last_index`, which this host's database has applied. Only one thread may use this.

    `archives` has the ID of each cluster whose archive is read, with the last index to take from that archive,
    the oldest cluster first (rule: former clusters).

    The methods raise HistoryUnavailable, the errors of the source, BackupError and WrongSignature.
    """

    def __init__(
        self, settings: Settings, source: LogSource, archives: dict[str, int], last_index: int, last_term: int
    ) -> None:
        self.last_index = last_index
        self._settings = settings
        self._source = source
        self._archives = archives
        self._pieces: list[_UsablePiece] = []  # as of the last listing
        self._batches: list[EntryBatch] = []  # of the piece that was read last
        self._storage = BackupStorage(settings, settings.backup_storage)
        self._wait_for_log(last_term)

    def close(self) -> None:
        self._storage.close()

    def _wait_for_log(self, last_term: int) -> None:
        """An entry may be applied before it is on this host's disk, which may then still have a deposed leader's."""
        deadline = clock.monotonic() + WRITE_TIMEOUT
        while not agrees_with(self._source, self.last_index, last_term):
            if clock.monotonic() >= deadline:
                raise HistoryUnavailable(
                    f"this host's database has applied entry {self.last_index} of term {last_term}, which its log "
                    "lacks. Start `manage.py raft run` on this host, and try again once it has caught up"
                )
            clock.sleep(POLL_INTERVAL)
            self._source.refresh()

    def batches(self, first: int, last: int) -> Iterator[EntryBatch]:
        """Yield all entries from `first` to `last`."""
        while first <= last:
            batch = self._read(first, last)
            yield batch
            first = batch.last_index + 1

    def _read(self, first: int, last: int) -> EntryBatch:
        if first >= self._source.first_index:
            batch = self._source.read(first, last)
            if batch and batch.first_index == first:  # otherwise the log has just been compacted
                return batch
        if not any(batch.first_index <= first <= batch.last_index for batch in self._batches):
            self._batches = self._read_piece(first)
        return next(batch for batch in self._batches if first <= batch.last_index).slice(first, last)

    def first_index(self) -> int:
        """Return the oldest index from which all entries are kept."""
        self._list_pieces()
        first = self._source.first_index
        for piece in sorted(self._pieces, key=lambda piece: piece.last_index, reverse=True):
            if piece.first_index < first <= piece.last_index + 1:
                first = piece.first_index
        return max(first, FIRST_WRITE)

    def index_at(self, moment: datetime.datetime) -> int:
        """Return the index of the first entry at or after `moment`, or the next index if there is none."""
        log_time = round(moment.timestamp() * 1_000_000)
        first = max(self._source.first_index, FIRST_WRITE)
        if first > FIRST_WRITE and not self._is_before(first, log_time):
            first = self.first_index()
            if first > FIRST_WRITE and not self._is_before(first, log_time):
                raise self._not_kept(f"the entries since {moment.isoformat()} are")
        indices = range(first, self.last_index + 1)
        return first + bisect.bisect_left(indices, True, key=lambda index: not self._is_before(index, log_time))

    def _is_before(self, index: int, log_time: int) -> bool:
        return index <= self.last_index and self._read(index, index).log_time_at(index) < log_time

    def _not_kept(self, what: str) -> HistoryUnavailable:
        first = self.first_index()
        return HistoryUnavailable(
            f"{what} no longer kept: the log and the archive have all entries from {first} on. Pass since=None to "
            "start there. To keep more in future, raise RAFTLOG['COMPACT_LOG_AGE'], or set ARCHIVE_INTERVAL and "
            "BACKUP_KEEP"
        )

    # The archive

    def _list_pieces(self) -> None:
        if not self._settings.backup_storage:
            return
        pieces, successor = [], self._first_in_log()
        for cluster_id, limit in reversed(self._archives.items()):
            store = BackupStore(self._storage, self._settings.cluster, cluster_id)
            if history := self._own_history(store, successor if successor and successor.index <= limit else None):
                usable = [stored for stored in history.pieces if stored.previous.index < limit]
                pieces += [
                    _UsablePiece(each.previous.index + 1, min(each.last.index, limit), history) for each in usable
                ]
                successor = history.first
        self._pieces = sorted(pieces, key=lambda piece: piece.first_index)

    def _first_in_log(self) -> LogPosition | None:
        index = self._source.first_index
        batch = self._source.read(index, index) if index <= self.last_index else None
        return LogPosition.in_batch(batch, batch.first_index) if batch else None

    def _own_history(self, store: BackupStore, known: LogPosition | None) -> StoredHistory | None:
        """Return the pieces that lead to `known`, an entry of this host's log (rule: one history)."""
        possible = []
        for history in find_histories(store, store.listing()._replace(snapshots=[])):
            is_own = history.contains(known) if known else None
            if is_own:
                return history
            if is_own is None:
                possible.append(history)
        return choose_history(possible) if len(possible) > 1 else next(iter(possible), None)

    def _read_piece(self, index: int) -> list[EntryBatch]:
        usable = self._piece_with(index)
        if usable is None:  # the entry may have been archived since the last listing
            self._list_pieces()
            usable = self._piece_with(index)
        if usable is None:
            raise self._not_kept(f"entry {index} is")
        _, last, history = usable
        piece = history.read(index, signing_keys(self._settings.backup_secrets))
        return [batch.slice(batch.first_index, last) for batch in piece.batches if batch.first_index <= last]

    def _piece_with(self, index: int) -> _UsablePiece | None:
        """Pieces may overlap, because a new leader may archive entries again."""
        end = bisect.bisect_right(self._pieces, index, key=lambda piece: piece.first_index)
        earlier = (self._pieces[position] for position in reversed(range(end)))
        return next((piece for piece in earlier if index <= piece.last_index), None)
