"""Supplies `history()` with the archived entries that belong to this host's log (parts.py)."""

import bisect
from typing import NamedTuple

from raftlog.conf import Settings
from raftlog.contrib.backups.histories import StoredHistory, choose_history, find_histories
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.contrib.backups.store import BackupStore
from raftlog.operations.inspection.committed_log import LogPosition
from raftlog.operations.inspection.kept_entries import Archive
from raftlog.operations.inspection.read_log import LogSource
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.snapshots.signing import signing_keys


def open_archive(settings: Settings, source: LogSource, limits: dict[str, int], last_index: int) -> Archive:
    """Return the archive from which history() reads older entries. KeptEntries describes the arguments."""
    return ArchivedEntries(settings, source, limits, last_index)


class _UsablePiece(NamedTuple):
    """The range of an archived file that belongs to this cluster's log. A restore may have undone the rest."""

    first_index: int
    last_index: int
    history: StoredHistory


class ArchivedEntries:
    """Reads the archived entries of this host's log, for history().

    Only one thread may use this. The methods raise BackupError, WrongSignature and the errors of the source.
    """

    def __init__(self, settings: Settings, source: LogSource, limits: dict[str, int], last_index: int) -> None:
        self._settings = settings
        self._source = source
        self._limits = limits
        self._last_index = last_index
        self._pieces: list[_UsablePiece] = []  # as of the last listing
        self._storage = BackupStorage(settings, settings.backup_storage)

    def close(self) -> None:
        self._storage.close()

    def first_index(self, end: int) -> int:
        self._list_pieces()
        first = end
        for piece in sorted(self._pieces, key=lambda piece: piece.last_index, reverse=True):
            if piece.first_index < first <= piece.last_index + 1:
                first = piece.first_index
        return first

    def _list_pieces(self) -> None:
        if not self._settings.backup_storage:
            return
        pieces, successor = [], self._first_in_log()
        for cluster_id, limit in reversed(self._limits.items()):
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
        batch = self._source.read(index, index) if index <= self._last_index else None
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

    def read(self, index: int) -> list[EntryBatch]:
        usable = self._piece_with(index)
        if usable is None:  # the entry may have been archived since the last listing
            self._list_pieces()
            usable = self._piece_with(index)
        if usable is None:
            return []
        _, last, history = usable
        piece = history.read(index, signing_keys(self._settings.backup_secrets))
        return [batch.slice(batch.first_index, last) for batch in piece.batches if batch.first_index <= last]

    def _piece_with(self, index: int) -> _UsablePiece | None:
        """Return a piece that has the entry at `index`, or None.

        Pieces may overlap, because a new leader may archive entries again.
        """
        end = bisect.bisect_right(self._pieces, index, key=lambda piece: piece.first_index)
        earlier = (self._pieces[position] for position in reversed(range(end)))
        return next((piece for piece in earlier if index <= piece.last_index), None)
