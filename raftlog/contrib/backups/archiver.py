"""Copies a node's committed entries to the archive (rules: complete files, one history).

The storage is the only record of what has been archived. Each round begins at the newest head that is in this node's
log, so it does not matter who has archived before, or whether an upload was interrupted.
"""

import logging
from collections.abc import Callable, Iterator
from math import inf
from typing import Final

from raftlog.apply.metadata.former_clusters import Origin
from raftlog.conf import Settings
from raftlog.contrib.backups.archive import Piece, save_piece
from raftlog.contrib.backups.names import StoredPiece, completion_marker
from raftlog.contrib.backups.store import BackupStore, Listing
from raftlog.operations.inspection.committed_log import CommittedLog, LogPosition
from raftlog.operations.recovery.cluster_ids import database_origin
from raftlog.raft.consensus.entries import TIME_SET_BACK_PAYLOAD, EntryBatch
from raftlog.snapshots.signing import signing_keys
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.backup")

PIECE_BYTES: Final = 16 << 20
READ_BYTES: Final = 1 << 20


class Archiver:
    """Saves this node's committed entries in the archive.

    The methods raise RaftlogError, OSError and DatabaseError. Two threads may call them, as two nodes may.
    """

    def __init__(self, settings: Settings, log: CommittedLog) -> None:
        self._settings = settings
        self._log = log
        # The archive needs no entry up to this index from this node's log. Any thread may read it.
        self.archived_index = 0
        self.saved_at = -inf  # when this node last stored a piece, in monotonic seconds. Any thread may read it

    def observe(self, listing: Listing) -> None:
        """Note how far other nodes have archived, so that this one can compact its log.

        A head beyond the commit index does not count yet, because it may be a copy's that nobody has reported.
        """
        usable = [head for head in listing.heads if self._log.contains(head.last)]
        self.archived_index = usable[-1].last.index if usable else 0

    def archive(self, store: BackupStore, listing: Listing, is_cancelled: Callable[[], bool]) -> None:
        """Store the entries that this node knows to be committed, and that the archive lacks."""
        origin = listing.origin or database_origin(self._settings, store.cluster_id)
        if origin is None:
            return  # the cluster's first entry has not been applied yet
        if listing.origin is None:
            store.record_origin(origin)
        heads = [head for head in listing.heads if self._log.contains(head.last)]
        start = heads[-1].last if heads else self._start_without_head(store, listing, origin)
        self.archived_index = last_index = start.index
        for head in self._save(store, start, self._log.state().commit_index):
            heads.append(head)
            self.archived_index = last_index = head.last.index
            if is_cancelled():
                return
        if not listing.conflicts:
            self._fill_gaps(store, listing, origin, heads)
        for head in heads:
            if head.last.index < last_index:
                store.delete_marker(completion_marker(head))

    def _save(self, store: BackupStore, previous: LogPosition, last_index: int) -> Iterator[StoredPiece]:
        key = signing_keys(self._settings.secret_keys)[0]
        while previous.index < last_index:
            head = save_piece(store, Piece(store.cluster_id, previous, self._read(previous.index + 1, last_index)), key)
            self.saved_at = clock.monotonic()
            logger.debug("archived entries %d-%d", previous.index + 1, head.last.index)
            yield head
            previous = head.last

    def _start_without_head(self, store: BackupStore, listing: Listing, origin: Origin) -> LogPosition:
        """Return the position after which to archive, if this node's log continues none of the archive's heads.

        That happens if the archive is new, has fallen behind this node's log, or was continued by another node or by a
        copy of the cluster. A gap is recorded if the log begins after all heads.
        """
        state = self._log.state()
        for position in sorted({piece.previous for piece in store.pieces()}, reverse=True):
            if state.base.index < position.index <= state.commit_index and self._log.contains(position):
                return position
        if all(head.last.index < state.base.index for head in listing.heads):
            self._record_gap(store, listing, origin, state.base.index)
        return state.base

    def _fill_gaps(self, store: BackupStore, listing: Listing, origin: Origin, heads: list[StoredPiece]) -> None:
        """Archive the entries of each recorded gap that this node's log can fill, and add the new pieces to `heads`.

        A gap arises when a node that has caught up from a snapshot lacks entries, which this one may have.
        """
        state = self._log.state()
        for marker, index in sorted(listing.gaps.items(), key=lambda gap: gap[1]):
            if state.base.index < index <= state.commit_index:
                start = max((head.last for head in heads if head.last.index <= index), default=None)
                if start is None:
                    start = state.base
                    self._record_gap(store, listing, origin, start.index)
                heads.extend(self._save(store, start, index))
                store.delete_marker(marker)

    def _record_gap(self, store: BackupStore, listing: Listing, origin: Origin, base_index: int) -> None:
        is_adopted = base_index == 1 and not origin.is_empty  # such a log begins after entry 1
        has_whole_log = base_index < origin.first_index or is_adopted
        if has_whole_log or base_index in listing.gaps.values():
            return
        store.record_gap(base_index)
        if earlier := [file.last.index for file in listing.heads + listing.snapshots if file.last.index < base_index]:
            logger.warning(
                "entries %d-%d were compacted before they were archived: a restore cannot get past them. Make a new "
                "backup (raft backup --storage %s)",
                max(earlier) + 1,
                base_index,
                self._settings.backup_storage,
                extra=log_fields("archive_gap", index=max(earlier) + 1),
            )

    def _read(self, index: int, last_index: int) -> list[EntryBatch]:
        """Return the entries of one piece. It ends where log time was set back, so that its name shows that time."""
        batches: list[EntryBatch] = []
        size = 0
        while index <= last_index and size < PIECE_BYTES:
            batch = self._log.read(index, last_index, READ_BYTES)
            if TIME_SET_BACK_PAYLOAD in batch.payloads:
                last_index = index + batch.payloads.index(TIME_SET_BACK_PAYLOAD)
            batches.append(batch.slice(index, last_index))
            size += batch.payload_bytes
            index = batch.last_index + 1
        return batches
