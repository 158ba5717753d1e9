"""Counts the writes in this host's log that a restore would discard (rule: unreplicated rows).

The database cannot tell, because it may be the reason for the restore. This code runs on a subcommand's main thread.
"""

from collections.abc import Iterable, Iterator
from contextlib import closing
from itertools import chain
from typing import NamedTuple

from django.db import DatabaseError

from raftlog.apply.batch import entries as entries_of
from raftlog.apply.metadata.position import check_position, cluster_at
from raftlog.conf import Settings
from raftlog.exceptions.storage import IdentityMismatch, StorageError
from raftlog.operations.inspection.committed_log import LogPosition
from raftlog.operations.inspection.read_log import DirectorySource
from raftlog.operations.recovery.losses import Loss, count_writes_after
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.raft.consensus.log import RaftLog
from raftlog.raft.log.data_directory import METADATA
from raftlog.raft.log.raft_log import load_raft_log
from raftlog.raft.log.storage import open_for_reading
from raftlog.snapshots.file import SnapshotHeader
from raftlog.snapshots.unreplicated import inspect_database


class DiscardedWrites(NamedTuple):
    """The writes in the log that the restore lacks."""

    applied: int = 0  # the number of those that the old database has, whose rows are counted instead
    only_in_log: Loss = Loss()


def discarded_writes(
    settings: Settings, header: SnapshotHeader, archived: Iterable[EntryBatch], rows: Loss
) -> DiscardedWrites:
    """Count the writes that neither the backup nor the `archived` entries contain. The node must be stopped.

    `rows` is the loss of the old database. A log that cannot be read counts as one, so that it requires consent too.
    """
    if not (settings.data_dir / METADATA).exists():
        return DiscardedWrites()
    try:
        with closing(open_for_reading(settings.data_dir)) as store:
            outline = load_raft_log(store)
        with closing(DirectorySource(settings.data_dir)) as log:
            shared = _last_shared_index(log, outline, header, archived)
            # Without rows, the database of a single host is damaged or emptied, and cannot stand in for any write.
            has_copy = rows.count or outline.configuration[1].servers.keys() - {settings.node_id}
            kept = max(shared, _applied_index(settings, outline) if has_copy else 0)
            total, count = count_writes_after(log, shared), count_writes_after(log, kept)
    except (StorageError, OSError) as error:
        text = f"1 log that cannot be read, and may have writes that the restore lacks ({error})"
        return DiscardedWrites(only_in_log=Loss(1, text))
    is_exact = kept >= max(outline.base.index, 1)
    writes = f"{'' if is_exact else 'up to '}{count:,} write{'s' * (count != 1)}"
    text = f"{writes} in the log, after entry {kept}, that the restore lacks"
    return DiscardedWrites(total - count, Loss(count, text) if count else Loss())


def _applied_index(settings: Settings, outline: RaftLog) -> int:
    """Return the last entry that the database has applied, or 0 if it is unreadable or belongs to another log."""
    try:
        found = inspect_database(settings.database)
        check_position(found, outline, cluster_id="")
    except DatabaseError, IdentityMismatch:
        return 0
    return found.applied_index


def _last_shared_index(
    log: DirectorySource, outline: RaftLog, header: SnapshotHeader, archived: Iterable[EntryBatch]
) -> int:
    """Return the index up to which the restore is known to have this log's committed entries, or 0."""
    own = _positions(_batches(log, max(log.first_index, header.index)))
    shared = 0
    for restored in chain([LogPosition.of_base(header.base)], _positions(archived)):
        if log.first_index <= restored.index <= log.last_index:
            if restored != next(own):
                break
            shared = restored.index
        elif cluster_at(outline, max(restored.index, outline.base.index)) == header.cluster_id:
            shared = restored.index  # the log has no entry to compare, but a cluster commits only one at each index
    return shared


def _batches(log: DirectorySource, index: int) -> Iterator[EntryBatch]:
    while batch := log.read(index, log.last_index):
        yield batch
        index = batch.last_index + 1


def _positions(batches: Iterable[EntryBatch]) -> Iterator[LogPosition]:
    return (LogPosition(entry.index, entry.term, entry.log_time) for batch in batches for entry in entries_of(batch))
