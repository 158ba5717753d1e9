"""The commit rule (paper §5.3, §5.4.2): an entry is committed once a majority has it durably, in the leader's term."""

from raftlog.exceptions.consensus import ProtocolViolation
from raftlog.raft.consensus import membership, primary, read_leases, reads, slow_followers
from raftlog.raft.consensus.progress import ProgressState
from raftlog.raft.consensus.quorum import majority_value
from raftlog.raft.consensus.server_state import ServerState


def acknowledge_match(state: ServerState, peer: str, match_index: int, now: float) -> bool:
    """Record that a follower has stored the log up to `match_index`. Return whether that is new information.

    Raises ProtocolViolation, which the caller logs with the remedy.
    """
    if match_index > state.log.last_index:
        raise ProtocolViolation(
            f"a follower acknowledges index {match_index}; the log of its leader {state.node_id} ends at "
            f"{state.log.last_index}"
        )
    progress = state.progress[peer]
    if progress.state is ProgressState.SNAPSHOT and match_index >= max(state.log.base.index, 1):
        progress.become_probe()  # entries that were in flight have brought the follower there, so it needs no snapshot
    rose = progress.on_success(match_index, now, state.timeout_for(progress))
    if rose:
        slow_followers.on_acknowledged(state, peer, progress, now)
        progress.is_spare = match_index <= state.commit_index
        if not progress.is_spare:  # an acknowledgement of committed entries commits nothing new
            advance_commit_index(state, now)
        if match_index >= state.commit_index:
            progress.snapshot_index = 0  # the follower has caught up: the leader need not keep entries for it
    return rose


def advance_commit_index(state: ServerState, now: float) -> None:
    """Commit the entries that a majority has stored, if the last of them is from this leader's term.

    Figure 2, leaders: "If there exists an N such that N > commitIndex, a majority of matchIndex[i] ≥ N, and
    log[N].term == currentTerm: set commitIndex = N (§5.3, §5.4)".

    Every holder of a read lease must have the entry too.
    """
    leadership = state.as_leader
    matches = {peer: each.match_index for peer, each in state.progress.items() if not each.recovery_id}
    matches[state.node_id] = state.log.stable_index
    index = majority_value(state.configuration, matches, 0)
    if index > state.commit_index:
        slow_followers.on_majority(state, index, now)
    if leadership.granted_leases:
        index = read_leases.commit_limit(state, index, now)
    if index <= state.commit_index or index < leadership.first_own_index:
        return
    state.commit_index = index
    primary.learn_limit(state, 0, index)
    leadership.committed_at = now
    uncommitted = leadership.uncommitted
    while uncommitted and uncommitted[0][0] <= index:
        leadership.uncommitted_bytes -= uncommitted.popleft()[1]
    if leadership.reads_in_round or leadership.reads_confirmed:
        reads.confirm_reads(state, now)
    if state.configuration.goal_voters:
        membership.advance(state, now)
