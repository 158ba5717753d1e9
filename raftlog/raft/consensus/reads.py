"""Linearizable reads without the log: ReadIndex (dissertation §6.4).

1. "If the leader has not yet marked an entry from its current term committed, it waits until it has done so."
2. The leader notes its commit_index as the read's index.
3. The leader begins a heartbeat round after the read was asked for. A majority's answers prove that the leader led
   then.
4. The caller reads once the caller's own server has applied that index.

A leader skips step 3 if it forms a majority with the follower that asks, as with three voters: the request
shows that the follower was still in this term after the read began, which is all that the follower's answer to a
heartbeat would prove.

None of this depends on a clock. A caller that accepts a read lease may be answered by its own server (read_leases.py).

Reads are batched: while one round with reads is under way, later reads wait for the next. A follower asks its leader
(ReadIndexRequest) with one request for all its reads.
"""

from raftlog.raft.consensus import primary
from raftlog.raft.consensus.messages import Message, ReadIndexRequest, ReadIndexResponse
from raftlog.raft.consensus.quorum import majority_value
from raftlog.raft.consensus.read_leases import leased_read_index
from raftlog.raft.consensus.rounds import begin_round, quorum_round
from raftlog.raft.consensus.server_state import LeaderRead, ServerState
from raftlog.raft.consensus.state import Role


def request_read(state: ServerState, request_id: int, now: float, *, accepts_lease: bool = False) -> None:
    """Start a read for a local caller. The result is returned by take_ready()."""
    if accepts_lease and (read_index := leased_read_index(state, now)):
        state.finished_reads.append((request_id, read_index))
    elif state.role is Role.LEADER:
        _lead_read(state, LeaderRead(state.node_id, request_id), now)
    elif state.leader_id:
        state.reads_to_forward.append(request_id)
    else:
        state.finished_reads.append((request_id, 0))


# On the leader


def receive_read_index_request(state: ServerState, message: ReadIndexRequest, now: float) -> None:
    """Answer a follower's request for a read index, or queue the request until leadership is confirmed."""
    read = LeaderRead(message.sender, message.request_id)
    if state.role is not Role.LEADER:
        _answer(state, read, 0)
    elif proves_leadership(state, message, message.incarnation):
        _answer(state, read, state.commit_index)
    else:
        _lead_read(state, read, now)


def proves_leadership(state: ServerState, message: Message, incarnation: str) -> bool:
    """Return whether a follower's request by itself proves that this server still led when the request was sent.

    It does if the sender and this server form a majority in this term, so that no newer leader can have been elected.
    This leader must also have committed an entry of its term (step 1).
    """
    progress, server = state.progress.get(message.sender), state.configuration.servers.get(message.sender)
    if progress is None or progress.recovery_id or not progress.acked_round:  # rule: lost promises
        return False
    if server is None or not incarnation or incarnation != server.incarnation:
        return False
    if message.term != state.current_term or state.commit_index < state.as_leader.first_own_index:
        return False
    return bool(majority_value(state.configuration, {state.node_id: 1, message.sender: 1}, 0))


def _lead_read(state: ServerState, read: LeaderRead, now: float) -> None:
    leadership = state.as_leader
    leadership.reads_waiting.append(read)
    if not leadership.reads_in_round:
        begin_round(state, now)
        attach_to_round(state)
        confirm_reads(state, now)  # a single voter needs no answer


def attach_to_round(state: ServerState) -> None:
    """Attach every waiting read to the round that has just begun."""
    leadership = state.as_leader
    if leadership.reads_waiting:
        read_index = state.commit_index if state.commit_index >= leadership.first_own_index else 0
        reads = [read._replace(read_index=read_index) for read in leadership.reads_waiting]
        leadership.reads_waiting.clear()
        leadership.reads_in_round.append((leadership.round, reads))
        leadership.read_round, leadership.read_quorum = leadership.round, _quickest_quorum(state)


def _quickest_quorum(state: ServerState) -> frozenset[str]:
    """Return the quickest servers that form a majority, including this one.

    A read asks no more followers than necessary, because each answer costs time. A silent follower soon ranks last.
    """
    voters = state.configuration.all_voters
    able = [
        (-each.acked_round, each.round_trip or 0.0, peer)
        for peer, each in state.progress.items()
        if peer in voters and not each.recovery_id
    ]
    chosen = {state.node_id: 1}
    for _, _, peer in sorted(able):
        if majority_value(state.configuration, chosen, 0):
            break
        chosen[peer] = 1
    return frozenset(chosen)


def confirm_reads(state: ServerState, now: float) -> None:
    """Answer the reads that have become safe.

    Call this when the commit index, or the newest round that a majority has answered, may have changed.
    """
    leadership = state.as_leader
    if leadership.reads_in_round:
        confirmed = quorum_round(state)
        while leadership.reads_in_round and leadership.reads_in_round[0][0] <= confirmed:
            leadership.reads_confirmed += leadership.reads_in_round.popleft()[1]
        if leadership.reads_waiting and not leadership.reads_in_round:
            begin_round(state, now)
            attach_to_round(state)
    if leadership.reads_confirmed and state.commit_index >= leadership.first_own_index:
        for read in leadership.reads_confirmed:
            _answer(state, read, read.read_index or state.commit_index)
        leadership.reads_confirmed.clear()


def refuse_all(state: ServerState) -> None:
    """Refuse every read that still waits here, because leadership is lost. Each read's caller asks the next leader."""
    leadership = state.as_leader
    in_round = [read for _, reads in leadership.reads_in_round for read in reads]
    for read in [*in_round, *leadership.reads_waiting, *leadership.reads_confirmed]:
        _answer(state, read, 0)


def _answer(state: ServerState, read: LeaderRead, read_index: int) -> None:
    if read.origin == state.node_id:
        state.finished_reads.append((read.request_id, read_index))
        return
    limit = primary.limit_for_followers(state)
    state.replies.append(
        ReadIndexResponse(state.current_term, state.node_id, read.origin, read.request_id, read_index, limit)
    )
    progress = state.progress.get(read.origin)
    # Otherwise the answer itself lets the follower apply that entry.
    if progress is not None and min(progress.match_index, limit or read_index) < read_index:
        progress.awaited_index = max(progress.awaited_index, read_index)


# On a follower


def counted_incarnation(state: ServerState) -> str:
    """Return this server's incarnation, for proves_leadership().

    The result is "" if the server must not count towards a majority.
    """
    return "" if state.recovery_id else state.incarnation


def build_read_index_request(state: ServerState) -> ReadIndexRequest | None:
    """Build one request to the leader for all reads that have not been sent yet, or return None if there are none."""
    if not state.reads_to_forward:
        return None
    request_id = state.next_read_request
    state.next_read_request += 1
    state.forwarded_reads[request_id] = state.reads_to_forward
    state.reads_to_forward = []
    return ReadIndexRequest(state.current_term, state.node_id, state.leader_id, request_id, counted_incarnation(state))


def receive_read_index_response(state: ServerState, message: ReadIndexResponse, now: float) -> None:
    """End the reads that the leader has answered, unless refuse_forwarded() has ended them already."""
    index, log = message.read_index, state.log
    primary.learn_limit(state, message.apply_limit, index)
    # Only this leader creates entries of its term, so the logs match up to there (§5.3), and the leader has committed
    # them.
    is_news = message.term == state.current_term and state.commit_index < index <= log.last_index
    if is_news and log.term_at(index) == message.term:
        state.commit_index = index
    for request_id in state.forwarded_reads.pop(message.request_id, ()):
        state.finished_reads.append((request_id, message.read_index))


def refuse_forwarded(state: ServerState) -> None:
    """Refuse the reads that wait for the leader's answer, because it may never come.

    The leader has changed, or the connection to it was lost.
    """
    for request_ids in [*state.forwarded_reads.values(), state.reads_to_forward]:
        state.finished_reads += [(request_id, 0) for request_id in request_ids]
    state.forwarded_reads.clear()
    state.reads_to_forward = []
