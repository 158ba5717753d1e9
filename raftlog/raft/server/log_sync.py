"""The log-sync thread, which writes the leader's log.

It writes and syncs all unsynced entries at once (group commit), outside the monitor, while the same entries are being
sent to the peers. `log_writer_busy` keeps other threads from writing in the meantime. It then tells the core which
entries are durable, so that they can be committed.
"""

from collections.abc import Callable
from math import inf

from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.deferred import run

DISK_FULL_RETRY = 0.25  # seconds before retrying a write to a full disk


def log_sync_main(state: ConsensusState, set_status: Callable[[str], None]) -> None:
    """Write entries until the node stops. Monitor: takes it. Raises StorageFailed, which ends the node."""
    while True:
        with state.monitor:
            if state.log_is_lost:
                return
            # Another thread compacts the log, or is about to.
            if state.log_writer_busy or state.log_writer_wanted:
                state.log_writer_idle.wait_until(inf)
                continue
            work = state.begin_log_write(state.monitor.monotonic())
            if work is None:
                if state.stopping:
                    return
                set_status("waiting for entries to sync")
                state.log_sync_work.wait_until(inf)
                continue
        set_status("writing and syncing")
        succeeded = state.write(work)
        with state.monitor:
            state.end_log_write(work, succeeded)
            deferred = state.process_ready(state.monitor.monotonic())
        run(deferred)
        if not succeeded:
            with state.monitor:
                if state.stopping:
                    return
                set_status("waiting for disk space")
                state.log_sync_work.wait_until(state.monitor.monotonic() + DISK_FULL_RETRY)
