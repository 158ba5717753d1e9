"""The state machine thread, which applies committed entries to the database.

The thread waits for entries that are both committed and durable in this node's log (rule: log position). Outside the
monitor, the thread reads them from memory or disk and applies them in batches, at times chosen by apply_pace.py. The
thread then enters the monitor to advance last_applied and notify the waiting callers. Once a second, the thread checks
whether another process has written to the database.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from raftlog.exceptions.apply import ApplyStopped, DatabaseReplaced, NeedsSnapshot
from raftlog.exceptions.storage import LogCompacted
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.raft.consensus.log_base import NO_TRANSFER
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.ports import MaintenanceHooks, OnApplied, Outcome, StateMachine

CHECK_INTERVAL: Final = 1.0  # seconds between checks for other writers to the database
BEHIND_INTERVAL: Final = 0.25  # the same while the node catches up, because applications may be waiting for that
MAX_APPLY_BYTES: Final = 1 << 20  # payload bytes of one batch, and so about the size of one database transaction


class StateMachineThread:
    """The thread runs `main`. No other thread uses the fields, so they need no lock.

    `on_applied` is called outside the monitor with the last index and the outcomes of each batch, before the batch's
    callers are notified.
    """

    def __init__(
        self,
        state: ConsensusState,
        machine: StateMachine,
        on_applied: OnApplied,
        maintenance: MaintenanceHooks,
        set_status: Callable[[str], None],
    ) -> None:
        self._state = state
        self._machine = machine
        self._on_applied = on_applied
        self._maintenance = maintenance
        self._set_status = set_status
        self._check_at = -inf  # when to check for other writers next
        # The first commit index seen under a leader, since the start or the last _recover(). 0: none was seen yet.
        self._catch_up_to = 0
        # Whether `maintenance` still has to be told that this node has caught up.
        self._is_behind = True
        # Whether the last batch had several entries. If so, more are likely, and the next wait is short.
        self._is_busy = False

    def main(self) -> None:
        """Apply committed entries until the node stops. Monitor: takes it. Raises ApplyStopped, StorageError."""
        state = self._state
        if self._machine.collects_batches:
            with state.monitor:
                state.apply_pace.max_entries = self._machine.max_entries
        try:
            while not state.stopping:
                try:
                    self.round()
                except DatabaseReplaced as replaced:
                    self._recover(replaced)
                except NeedsSnapshot as needed:
                    self._wait_for_snapshot(needed)
                except ApplyStopped:
                    if not state.stopping:
                        raise
        finally:
            self._machine.close()

    def round(self) -> None:
        """Check for other writers if that is due, then apply a batch or wait for one. Monitor: takes it."""
        state, set_status = self._state, self._set_status
        if state.monitor.monotonic() >= self._check_at:
            self._maintenance.notice_other_writers()
            self._check_at = state.monitor.monotonic() + (BEHIND_INTERVAL if self._is_behind else CHECK_INTERVAL)
        if self._is_behind and self._has_caught_up():
            self._is_behind = False
            self._maintenance.caught_up()
        if self._maintenance.has_snapshot:
            self._install()
        with state.monitor:
            state.apply_pace.began_at = inf  # the last round may have failed
            first_index = state.raft.last_applied + 1
            last_index = min(state.raft.applicable_index, state.raft.log.stable_index)
            if state.stopping or self._maintenance.has_snapshot:
                return
            if last_index < first_index or state.raft.lacks_database:
                set_status("waiting for a snapshot" if state.raft.lacks_database else "waiting for committed entries")
                due_at = state.apply_pace.due_at(1, is_awaited=False) if self._is_busy else inf
                self._is_busy = False
                state.apply_work.wait_until(min(self._check_at, due_at))
                return
            due_at = state.applies_at()
            if due_at > state.monitor.monotonic():
                set_status("collecting committed entries")
                state.apply_work.wait_until(min(self._check_at, due_at))
                return
            # Limit the duration of a batch, because the callers of its first entries wait for the whole batch.
            last_index = min(last_index, first_index + self._machine.max_entries - 1)
            batch = state.raft.log.slice(first_index, last_index, MAX_APPLY_BYTES)
            state.apply_pace.began_at = state.monitor.monotonic()
        if batch is None:
            set_status("reading entries from disk")
            try:
                batch = state.log_store.read(first_index, last_index, MAX_APPLY_BYTES)
            except LogCompacted:
                return  # a snapshot has replaced the log meanwhile, and a later round installs the snapshot
        self._apply(batch)

    def _apply(self, batch: EntryBatch) -> None:
        """Apply a batch of committed entries, and report their outcomes. Monitor: takes it."""
        first_index, last_index, applied = batch.first_index, batch.last_index, self._machine.last_applied
        self._set_status(f"applying entries {first_index}-{last_index}")
        # After a repair, the machine may be ahead of the log. No caller of this process waits for those entries.
        outcomes = []
        if applied < last_index:
            outcomes = self._machine.apply(batch.slice(applied + 1, last_index))
            last_index = max(last_index, self._machine.last_applied)  # the batch may have grown
        self._on_applied(last_index, outcomes)
        self._state.applied(last_index, outcomes)
        self._is_busy = last_index > first_index

    def _install(self) -> None:
        """Replace the database with the pending snapshot and inform the core. Monitor: takes it."""
        state = self._state
        self._set_status("installing a snapshot")
        with state.monitor:
            keys = list(state.proposals.waiters)
        if not self._maintenance.install(keys, self._on_installed):
            # The database is unchanged, so the entries that are still in the log can be applied.
            state.call_locked(lambda raft, now: raft.machine_is_at(raft.last_applied))

    def _on_installed(self, index: int, outcomes: list[Outcome]) -> None:
        """Report that an installed snapshot has brought the database up to `index`. Monitor: takes it."""
        self._on_applied(index, outcomes)
        self._state.applied(index, outcomes)
        self._state.call_locked(lambda raft, now: setattr(raft, "transfer", NO_TRANSFER))

    def _wait_for_snapshot(self, needed: NeedsSnapshot) -> None:
        """Request a snapshot, because entry `needed.index` cannot be applied here. Monitor: takes it."""
        self._state.call_locked(lambda raft, now: raft.need_snapshot(needed.index))

    def _has_caught_up(self) -> bool:
        with self._state.monitor:
            raft = self._state.raft
            if not self._catch_up_to and raft.leader_id:
                self._catch_up_to = raft.commit_index
            return 0 < self._catch_up_to <= raft.last_applied

    def _recover(self, replaced: DatabaseReplaced) -> None:
        """Reopen a database that was replaced, so that its missing entries are applied. Monitor: takes it."""
        self._set_status("opening the database again")
        self._is_behind, self._catch_up_to = True, 0
        index = self._maintenance.recover(replaced)
        self._state.call_locked(lambda raft, now: raft.machine_is_at(index))
