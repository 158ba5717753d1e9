"""Deadlines for elections, and for a leader that is suspected to be lost (paper §5.2; dissertation §4.2.3)."""

from math import inf

from raftlog.raft.consensus.leases import hold_votes, holds_votes
from raftlog.raft.consensus.server_state import ServerState
from raftlog.raft.consensus.state import Role


def may_campaign(state: ServerState) -> bool:
    """Return whether this server may stand for election.

    The server must be a voter, in the incarnation that the configuration records, and its log must be able to bring its
    database up to date. With an empty log only a first member of a new cluster may (rule: first election).
    """
    if state.is_removed or state.has_stopped_serving or state.recovery_id or state.lacks_database:
        return False
    if not state.log.last_index:
        return state.first_members is not None and state.node_id in state.first_members.voters
    configuration = state.configuration
    return (
        configuration.is_voter(state.node_id) and configuration.servers[state.node_id].incarnation == state.incarnation
    )


def may_lead(state: ServerState) -> bool:
    """Return whether this server should lead, as it tells its leader (priority.py)."""
    return not state.ineligible and may_campaign(state)


def steps_back(state: ServerState) -> int:
    """Return how many voters should go first in an election: those of higher priority, except the lost leader.

    If this server is ineligible to lead, all other voters should go first.
    """
    if state.ineligible:
        return max(len(state.configuration.voters) - 1, 0)
    servers, own = state.configuration.servers, state.configuration.priority_of(state.node_id)
    return sum([servers[peer].priority > own for peer in state.configuration.voters if peer != state.leader_id])


def short_wait(state: ServerState) -> float:
    """Return a random number of seconds to wait before a pre-vote, once the leader is known to be lost."""
    return state.settings.suspicion_jitter * (state.rng.random() + steps_back(state))


def recheck_candidature(state: ServerState, now: float) -> None:
    """Set or clear the election deadline, if this server has gained or lost the right to stand for election."""
    if state.role is not Role.LEADER and may_campaign(state) != (state.election_deadline < inf):
        reset_election_deadline(state, now)


def reset_election_deadline(state: ServerState, now: float) -> None:
    """Choose a new random election deadline, or inf if this server leads or may not stand for election.

    §5.2: "Raft uses randomized election timeouts to ensure that split votes are rare".

    For each voter that should go first, this server waits for a quarter of an election timeout longer.
    """
    if state.role is Role.LEADER or not may_campaign(state):
        state.election_deadline = inf
        return
    timeout = state.settings.election_timeout
    state.election_deadline = now + timeout + timeout * state.rng.random() + timeout / 4 * steps_back(state)
    state.election_deadline += election_extension(state, now)


def election_extension(state: ServerState, now: float) -> float:
    """Return the seconds that delays add to the election deadline. They depend on what this server is waiting for.

    Without a leader or a vote, it is waiting for nobody. Nor is a pre-candidate: a pre-vote needs no disk, and a late
    answer counts for the next one.
    """
    if state.leader_id:
        return 0.0 if state.suspects_leader else state.heartbeat_extension.at(now)
    return state.extension.at(now) if state.voted_at > -inf else 0.0


def retry_election_soon(state: ServerState, asked_at: float, now: float) -> None:
    """Bring the election deadline forward, because a vote that this server asked for at `asked_at` was refused.

    There is a rival. If the votes were split, there is no need to wait for an election timeout. But the rival may be
    winning. Its voters grant pre-votes until they hear of that, so an immediate retry would depose it. The wait is
    therefore one to three round trips, which also makes it unlikely that both servers retry within the same one.
    With slow disks, the other voters first need time to save their votes.
    """
    if not may_campaign(state):
        return
    settings = state.settings
    # The voter that refused may be nearer than the others, and a refusal that took very long has met a stall.
    round_trip = min(max(now - asked_at, settings.heartbeat_interval), settings.election_timeout / 2)
    wait = state.extension.for_slow_disks(now) / 2 + round_trip * (1 + 2 * state.rng.random())
    state.election_deadline = min(state.election_deadline, now + wait)


def wait_for_candidate(state: ServerState, now: float) -> None:
    """Postpone the election deadline after granting a pre-vote, if slow disks delay the candidate's saving of its term.

    That can take longer than the random part of an election timeout, so without this wait the votes would be split.
    The wait has a random part too, or all who have granted the pre-vote would begin their own at the same moment.
    """
    if seconds := state.extension.for_slow_disks(now) / 2:
        wait = seconds + state.settings.election_timeout * state.rng.random()
        state.election_deadline = max(state.election_deadline, now + wait)


def confirm_silence(state: ServerState, now: float) -> None:
    """Bring an extended election deadline forward, because another server has not heard the leader either."""
    if state.leader_id and election_extension(state, now) and may_campaign(state):
        state.election_deadline = min(state.election_deadline, now + state.settings.election_timeout)


def hear_leader(state: ServerState, at: float) -> None:
    """Restart the election timeout from `at`, when a message of the current leader arrived."""
    if at <= state.last_heard_at:
        return
    state.last_heard_at = at
    hold_votes(state, at)
    grace_ends = state.suspected_at + state.settings.heartbeat_interval / 2
    if at < grace_ends:
        # This message is probably left over from the lost connection. If the leader lives, another one will come soon.
        if may_campaign(state):
            soon = grace_ends + state.settings.suspicion_jitter * state.rng.random()
            state.election_deadline = min(state.election_deadline, soon)
        return
    state.suspected_at = -inf
    reset_election_deadline(state, at)


def suspect_leader(state: ServerState, now: float) -> None:
    """Ask for a pre-vote soon, because the connection to the leader was lost.

    That is safe because pre-vote changes nothing while a majority still hears the leader (dissertation §9.6).
    """
    state.suspected_at = now
    if may_campaign(state):
        state.election_deadline = min(state.election_deadline, now + short_wait(state))


def hears_leader(state: ServerState, now: float) -> bool:
    """Return whether this server hears a live leader, and so refuses votes (dissertation §4.2.3).

    A leader hears itself.
    """
    if state.role is Role.LEADER or holds_votes(state, now):
        return True
    is_recent = now - state.last_heard_at < state.settings.election_timeout  # one slow voter must not delay a failover
    return bool(state.leader_id) and not state.suspects_leader and is_recent
