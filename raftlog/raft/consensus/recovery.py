"""Recovery of a server whose disk lost acknowledged entries or votes (rule: lost promises).

This follows "Protocol-Aware Recovery for Consensus-Based Storage" (FAST '18), with a barrier in place of a bound on the
loss. A recovering server has a `recovery_id` in its hard state. The server follows its leader and stores the log as
usual, but neither votes nor stands for election, and does not count towards commits, heartbeat rounds or a promotion. A
loss is detected in one of two ways:

- `raft repair` cut off damaged entries and wrote a `recovery_id` to the data directory.
- The disk silently went back in time, because an older copy was restored or a sync was not honored. The server then
  lacks an entry up to the leader's match_index. The leader sends the server a `recovery_id`, which the server saves
  before responding to anyone.

A leader that learns of a recovery, or starts one, appends a no-op called the *barrier*. The recovery ends once the
server has stored the barrier and knows that it is committed in that leader's term. This is enough, whatever
was lost:

- Lost entries that counted towards a commit were acknowledged to leaders of this term or older ones, so they are in
  this leader's log (Leader Completeness), before the barrier.
- A lost vote or acknowledgement may belong to a newer term. But after the loss, a majority without this server
  acknowledged the barrier in this term, and every majority that elects a leader of a newer term shares a server with
  that majority. If the shared server had already voted in the newer term, it would not have acknowledged the barrier.
  If the shared server votes afterwards, it has the barrier, which a candidate from before the loss lacks.

Invariants:
- For the leader, a recovery starts and ends with a heartbeat round, because responses to earlier rounds may be stale.
- The leader includes the recovery in every message until the server has the barrier, because a disk that went back once
  may do so again and forget the recovery too.
"""

from raftlog.raft.consensus.events import RecoveryBegan, RecoveryEnded
from raftlog.raft.consensus.messages import AppendEntriesResponse, Heartbeat, HeartbeatResponse
from raftlog.raft.consensus.no_op import append_no_op
from raftlog.raft.consensus.progress import Progress
from raftlog.raft.consensus.rounds import begin_round, recount_quorum
from raftlog.raft.consensus.server_state import ServerState
from raftlog.raft.consensus.timing import recheck_candidature

# The leader


def notice(state: ServerState, progress: Progress, message: HeartbeatResponse, now: float) -> bool:
    """Detect a loss, or the end of a recovery, from a response. Return whether the response may be stale."""
    if message.round < progress.recovery_round:
        return True
    recovery_id = message.recovery_id
    agrees_to = message.last_log_index
    if isinstance(message, AppendEntriesResponse) and not message.success:
        agrees_to = min(agrees_to, message.match_index - 1)  # the server does not have this entry
    has_lost_entries = progress.has_lost_entries(message.round, agrees_to)
    if has_lost_entries:
        recovery_id = recovery_id or state.rng.getrandbits(62) + 1
    elif not recovery_id and progress.match_index < progress.recovery_index:
        return False  # the server does not know of its recovery yet, or has forgotten the recovery
    if has_lost_entries or recovery_id != progress.recovery_id:
        progress.recovery_id = recovery_id
        if recovery_id:
            _append_barrier(state, progress, message, now)
        begin_round(state, now)
        progress.recovery_round = state.as_leader.round
        recount_quorum(state)
    return False


def _append_barrier(state: ServerState, progress: Progress, message: HeartbeatResponse, now: float) -> None:
    progress.forget_match(min(message.last_log_index, state.log.last_index) + 1)
    progress.recovery_index = append_no_op(state, now)
    state.events.append(RecoveryBegan(state.current_term, message.sender, progress.recovery_index))


# The server that recovers


def learn(state: ServerState, message: Heartbeat, now: float) -> None:
    """Learn from the current leader that this server has lost acknowledged data, and where the barrier is."""
    if not state.recovery_id:
        if _has_barrier(state, message.recovery_index, message.term):
            return  # the recovery is over, but the leader did not know that when sending this message
        state.recovery_id = message.recovery_id
        recheck_candidature(state, now)
    if message.recovery_id == state.recovery_id:
        state.recovery_index = message.recovery_index
        state.recovery_term = message.term


def notice_end(state: ServerState) -> None:
    """End the recovery if this server has the barrier, committed and durable, in the term of its leader."""
    index = state.recovery_index
    if not state.recovery_id or not index or state.recovery_term != state.current_term:
        return
    if state.commit_index >= index and _has_barrier(state, index, state.recovery_term):
        state.recovery_id = state.recovery_index = 0
        state.events.append(RecoveryEnded(state.current_term, index))
        recheck_candidature(state, state.latest_now)


def _has_barrier(state: ServerState, index: int, term: int) -> bool:
    log = state.log
    # If a snapshot replaced the barrier, use the snapshot's last entry instead.
    return log.stable_index >= index and log.term_at(max(index, log.base.index)) == term
