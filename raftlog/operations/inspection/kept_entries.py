"""Reads the applied entries that are still kept: from this host's log, and before that from the archive."""

from __future__ import annotations

import bisect
import datetime
from collections.abc import Iterator
from functools import cached_property
from typing import Final, NamedTuple

from raftlog.conf import Settings
from raftlog.exceptions import HistoryUnavailable
from raftlog.operations.backup.archive import read_stored_piece
from raftlog.operations.backup.store import BackupError, BackupStore, StoredPiece, open_storage_named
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
    store: BackupStore
    stored: StoredPiece


class KeptEntries:
    """The entries up to `last_index`, which this host's database has applied. Only one thread may use this.

    `archives` has the ID of each cluster whose archive is read, with the last index to take from that archive
    (rule: former clusters).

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
        self._wait_for_log(last_term)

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

    @cached_property
    def _stores(self) -> list[BackupStore]:
        if not self._settings.backup_storage:
            return []
        storage = open_storage_named(self._settings.backup_storage)
        return [BackupStore(storage, self._settings.cluster, cluster_id) for cluster_id in self._archives]

    def _list_pieces(self) -> None:
        pieces = []
        for store in self._stores:
            limit = self._archives[store.cluster_id]
            for stored in store.pieces():
                if stored.first_index <= limit:
                    pieces.append(_UsablePiece(stored.first_index, min(stored.last_index, limit), store, stored))
        self._pieces = sorted(pieces, key=lambda piece: piece.first_index)

    def _read_piece(self, index: int) -> list[EntryBatch]:
        usable = self._piece_with(index)
        if usable is None:  # the entry may have been archived since the last listing
            self._list_pieces()
            usable = self._piece_with(index)
        if usable is None:
            raise self._not_kept(f"entry {index} is")
        _, last, store, stored = usable
        piece = read_stored_piece(store, stored, signing_keys(self._settings.backup_secrets))
        if piece.cluster_id != store.cluster_id:
            raise BackupError(
                f"{stored.name} belongs to cluster {piece.cluster_id}, but is in {store.directory}: keep each "
                "cluster's files in a separate directory, as `raft backup` does"
            )
        return [batch.slice(batch.first_index, last) for batch in piece.batches if batch.first_index <= last]

    def _piece_with(self, index: int) -> _UsablePiece | None:
        """Pieces may overlap, because a new leader may archive entries again."""
        end = bisect.bisect_right(self._pieces, index, key=lambda piece: piece.first_index)
        earlier = (self._pieces[position] for position in reversed(range(end)))
        return next((piece for piece in earlier if index <= piece.last_index), None)
