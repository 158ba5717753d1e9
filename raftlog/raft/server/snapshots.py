"""Snapshots and compaction inside the monitor, for the threads of raftlog/snapshots/.

The log has one writer at a time (rule: one disk writer), and compaction counts as writing. Resetting the log to a
snapshot's base is done by the log-sync thread, like any other write.
"""

import logging
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from raftlog.exceptions.storage import DiskFull, LogCompacted, StorageFailed
from raftlog.raft.consensus.log_base import LogBase, SnapshotWanted, Transfer
from raftlog.raft.log.raft_log import with_stored_time
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.deferred import run
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.snapshots")

SLOW_DISK_EXTENSION: Final = 1.5  # seconds by which syncs of half a second extend the timeouts
POLL_INTERVAL: Final = 0.1  # seconds between checks whether the log-sync thread has reset the log


def base_at(state: ConsensusState, index: int) -> LogBase:
    """Return the result of Raft.base_at(), with the exact log time.

    Raises ValueError, IndexError. Monitor: takes it.
    """
    with state.monitor:
        base, log = state.raft.base_at(index), state.raft.log
        if index == log.base.index or index >= log.window_first:
            return base
    try:
        return with_stored_time(state.log_store, base)
    except LogCompacted as error:
        raise IndexError(str(error)) from error


def describe(state: ConsensusState, index: int, term: int) -> LogBase:
    """Return the log's base for a snapshot that ends with this entry.

    Raises ValueError, IndexError. Monitor: takes it.
    """
    base = base_at(state, index)
    if base.term != term:
        raise ValueError(
            f"entry {index} has term {term} in the database but term {base.term} in the log. "
            "Stop this node, and run `manage.py raft repair --database`"
        )
    return base


def wanted(state: ConsensusState) -> SnapshotWanted | None:
    """Return the snapshot that this node needs from a peer, or None. Monitor: takes it."""
    with state.monitor:
        return state.raft.wanted_snapshot


def report(state: ConsensusState, transfer: Transfer) -> None:
    """Record the progress of a snapshot transfer, for responses to the leader. Monitor: takes it."""
    with state.monitor:
        state.raft.transfer = transfer


def restore(state: ConsensusState, base: LogBase) -> bool:
    """Restore a durable snapshot that ends with `base`, and wait until the log on disk continues from that base.

    Return False if the node is stopping. Raises ValueError if the snapshot is unusable. Monitor: takes it.
    """
    state.call_locked(lambda raft, now: raft.restore_snapshot(base, now))
    with state.monitor:
        while state.raft.log.stable_index < base.index and not state.stopping:
            state.log_writer_idle.wait_until(state.monitor.monotonic() + POLL_INTERVAL)
        return not state.stopping


def compact(state: ConsensusState, index: int) -> int:
    """Remove the log's entries up to `index`, or fewer if some are still needed.

    Return the index of the new base. 0: nothing was removed. Raises StorageFailed.
    Monitor: takes it; the files are removed outside.
    """
    with state.monitor:
        index = _compactable_to(state, limit_on_slow_disk(state, index))
    if not index:
        return 0
    try:
        base = base_at(state, index)
    except IndexError:  # a snapshot has replaced the log meanwhile
        return 0
    with state.monitor:
        _wait_for_writer(state)
        if _compactable_to(state, index) != index or state.stopping:
            state.log_writer_idle.notify()
            return 0
        state.log_writer_busy = True
        state.log_write_began_at = state.monitor.monotonic()
        state.raft.log.compact_to(base)
    return index if _write(state, partial(state.log_store.compact_to, base)) else 0


def limit_on_slow_disk(state: ConsensusState, index: int) -> int:
    """Return `index`, or the end of the oldest segment while the disk is slow (rule: adaptive timeouts). Monitor: held.

    Each removed segment costs a sync, and the log takes no entries meanwhile.
    """
    if state.raft.extension.for_slow_disks(state.monitor.monotonic()) < SLOW_DISK_EXTENSION:
        return index
    while state.raft.log.base.index < (earlier := state.log_store.compactable_to(index - 1)) < index:
        index = earlier
    return index


def _compactable_to(state: ConsensusState, index: int) -> int:
    """Return the last entry up to `index` that may be removed now, or 0. Monitor: held."""
    raft = state.raft
    index = min(index, raft.compaction_floor(state.monitor.monotonic()), raft.log.stable_index)
    index = state.log_store.compactable_to(index)
    # After a compaction that found the disk full, the core's base is ahead of the disk's.
    return 0 if index <= state.log_store.base.index or index < raft.log.base.index else index


def seal(state: ConsensusState) -> None:
    """Seal the log's open file, so that compact() can remove the file. Raises StorageFailed. Monitor: takes it."""
    with state.monitor:
        _wait_for_writer(state)
        if state.stopping:
            return
        state.log_writer_busy = True
        state.log_write_began_at = state.monitor.monotonic()
    _write(state, state.log_store.seal)


def _wait_for_writer(state: ConsensusState) -> None:
    state.log_writer_wanted = True
    while state.log_writer_busy and not state.stopping:
        state.log_writer_idle.wait_until(inf)
    state.log_writer_wanted = False


def _write(state: ConsensusState, write: Callable[[], None]) -> bool:
    """Write as the log's writer, and then release the log. Return False if the disk is full."""
    succeeded = True
    try:
        write()
    except DiskFull as error:
        logger.warning(
            "the log could not be compacted; will retry: %s",
            error,
            extra=log_fields("compaction_failed", node=state.raft.node_id, reason=str(error)),
        )
        succeeded = False
    except StorageFailed:
        state.log_is_lost = True  # `log_writer_busy` stays set, as after a failed write
        raise
    with state.monitor:
        state.end_log_write(None, succeeded=True)
        deferred = state.process_ready(state.monitor.monotonic())
    run(deferred)
    return succeeded
