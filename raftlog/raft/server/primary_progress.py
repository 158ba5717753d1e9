"""Lets PostgreSQL's primary answer a commit before writing the apply metadata (rule: primary first).

The primary's server shows a transaction's rows from COMMIT PREPARED on. The state machine reports that at once, and
then adds further entries to the same batch, for as long as nobody needs the metadata.
"""

from collections.abc import Callable

from raftlog.raft.consensus.entries import EntryBatch
from raftlog.raft.server import ports
from raftlog.raft.server.apply import MAX_APPLY_BYTES
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.deferred import run


class PrimaryProgress(ports.ApplyProgress):
    """Passes the progress of PostgreSQL's state machine on to the node.

    Called by the state machine thread. Monitor: takes it, in every method.
    """

    def __init__(self, get_state: Callable[[], ConsensusState]) -> None:
        self._get_state = get_state  # the state machine is made before the server

    def note_visible(self, index: int, outcomes: list[ports.Outcome], epoch: int) -> None:
        state = self._get_state()
        with state.monitor:
            now, raft = state.monitor.monotonic(), state.raft
            raft.note_visible(max(index, raft.visible_index), epoch)  # a batch may be applied a second time
            state.apply_pace.is_eager = bool(epoch)  # a prepared transaction keeps its locks until its entry is applied
            # Without outcomes, the responses to followers wait for the outcomes that the batch returns.
            deferred = state.answer(index, outcomes, now) if outcomes else []
            deferred += state.process_ready(now)
        run(deferred)

    def next_entries(self, index: int) -> EntryBatch | None:
        state = self._get_state()
        raft = state.raft
        with state.monitor:
            # A single host reads without asking its node, so nothing would tell that the apply metadata is needed.
            while raft.leadership is not None and raft.progress and not state.stopping:
                due_at = state.apply_pace.ends_at(
                    index - raft.last_applied, is_awaited=state.coordinator.waits_for_apply
                )
                if due_at <= state.monitor.monotonic():
                    break
                last_index = min(raft.applicable_index, raft.log.stable_index)
                if last_index > index:
                    return raft.log.slice(index + 1, last_index, MAX_APPLY_BYTES)
                state.apply_work.wait_until(due_at)
        return None
