"""The log-sync thread: it writes the leader's log.

It waits for entries that are not synced. Then it writes and syncs all of them at once (group commit), outside the
monitor, while the peer threads send the same entries. `log_writer_busy` keeps other threads from writing meanwhile.
After that it tells the core which entries are durable, and the core may commit them.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from raftlog.runtime.consensus_state import ConsensusState
from raftlog.runtime.deferred import run

DISK_FULL_RETRY = 0.25  # seconds until entries that found no room are written again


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
            deferred = state.settle(state.monitor.monotonic())
        run(deferred)
        if not succeeded:
            with state.monitor:
                if state.stopping:
                    return
                set_status("waiting for room on the disk")
                state.log_sync_work.wait_until(state.monitor.monotonic() + DISK_FULL_RETRY)
