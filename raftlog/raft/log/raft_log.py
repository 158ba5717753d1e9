"""Build the Raft core's in-memory view of the log from the log on disk at startup."""

import msgspec

from raftlog.exceptions.storage import LogDamaged
from raftlog.raft.consensus.configuration import decode_configuration
from raftlog.raft.consensus.log import RaftLog
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.log.interface import LogStore


def load_raft_log(store: LogStore) -> RaftLog:
    """Load the base, term runs and configurations of the log, without payloads. Raises LogDamaged."""
    indices = store.configuration_indices()
    has_entries = store.last_index > store.base.index
    return RaftLog(
        base=store.base,
        last_index=store.last_index,
        term_runs=store.term_runs(),
        configurations=[(i, decode_configuration(store.read(i, i, 1).payloads[0])) for i in indices],
        last_log_time=store.read(store.last_index, store.last_index, 1).runs[-1].log_time if has_entries else 0,
    )


def with_stored_time(store: LogStore, base: LogBase) -> LogBase:
    """Give a base the exact log time of its entry, which RaftLog forgets and backups need (rule: one history).

    Raises LogCompacted, LogTruncated, StorageFailed.
    """
    if base.index == store.base.index:
        return msgspec.structs.replace(base, log_time=store.base.log_time)
    try:
        return msgspec.structs.replace(base, log_time=store.read(base.index, base.index, 1).runs[0].log_time)
    except LogDamaged:  # which must not prevent the compaction or the backup that replaces the entry
        return base
