"""Cluster membership changes (paper §6; dissertation §4.2.1, §4.2.2, §4.3).

A change has a goal, which is the final configuration. The change takes up to three entries, each appended once the
previous one is committed:

    Cold ──> Cold + learners, with the goal ──> Cold,new (joint) ──> Cnew
             future voters catch up             majorities of both

The goal is stored in the entries, so a new leader resumes where the old one stopped. A change without new voters skips
the first step, and a change that leaves the voters unchanged is a single entry.

Invariants:
- The leader appends no configuration until both an entry of its own term and the newest configuration are committed.
  The first version of the dissertation's single-server changes was wrong because that version lacked the first
  condition.
- A learner counts towards no quorum before catching up, so adding a server never costs the cluster its majority.
- A leader that is losing its vote transfers leadership before Cnew, so that one of the new voters appends Cnew.
"""

from math import inf

import msgspec

from raftlog.exceptions.proposals import ConfigurationChangeRefused
from raftlog.raft.consensus import read_leases, roles
from raftlog.raft.consensus.configuration import Configuration, encode_configuration
from raftlog.raft.consensus.entries import EntryId
from raftlog.raft.consensus.events import ChangeAbandoned, MemberLeft, MemberMoved
from raftlog.raft.consensus.no_op import display_time
from raftlog.raft.consensus.priority import best_successor
from raftlog.raft.consensus.progress import Progress
from raftlog.raft.consensus.server_state import Leadership, ServerState
from raftlog.raft.consensus.timeout_now import transfer_leadership
from raftlog.raft.consensus.timing import hears_leader


class ConcurrentChange(ConfigurationChangeRefused):
    """Another change came first, or is not committed yet. Read the members again, and retry."""


def change_configuration(state: ServerState, target: Configuration, based_on: int, now: float) -> EntryId:
    """Start changing the members to those of `target`, and return the ID of the change's first entry.

    Args:
        target: A configuration of this cluster that is not joint and has no goal. New servers need an incarnation.
        based_on: The index of the configuration from which `target` was derived (compare-and-set). Temporary
            learners may have joined or left since then. They stay as they are, whatever `target` says.

    Raises:
        NotLeader, ConfigurationChangeRefused (ConcurrentChange if a retry may succeed), InvalidEntry.
    """
    state.latest_now = now
    leadership = state.must_lead()
    _postpone_temporary_learners(state, now)
    if reason := _conflict(state, based_on, leadership):
        raise ConcurrentChange(reason)
    if reason := _refusal(state.configuration, target):
        raise ConfigurationChangeRefused(reason)
    target.check()
    current = state.configuration
    joining = set(target.voters) - set(current.voters)
    if joining:
        return _append(state, _with_learners(current, target), now, target.changed_by)
    if set(target.voters) == set(current.voters):
        return _append(state, target, now, target.changed_by)
    return _append(state, _joint(current, target), now, target.changed_by)


def _postpone_temporary_learners(state: ServerState, now: float) -> None:
    """Delay the next batch of temporary learners, so that it does not overtake an operator's change.

    The leader refuses a change while a batch is uncommitted, and the operator's retry must not meet another batch.
    """
    state.as_leader.next_batch_at = now + 2 * state.election_timeout


def _is_current(state: ServerState, index: int) -> bool:
    """Return whether there is a configuration at `index`, and only temporary learners have joined or left since."""
    current = state.configuration.permanent_part
    for at, configuration in reversed(state.log.configurations):
        if configuration.permanent_part != current:
            return False
        if at <= index:
            return at == index
    return False


def _conflict(state: ServerState, based_on: int, leadership: Leadership) -> str:
    current = state.configuration
    if not _is_current(state, based_on):
        return (
            f"it is based on the configuration at index {based_on}, but the one at {state.configuration_index} is in "
            "force: check the members again"
        )
    if leadership.transfer_to:
        return f"leadership is being transferred to {leadership.transfer_to}: try again in a moment"
    if not can_append(state):
        return "the configuration in force, or the leader's first entry, is not committed yet: try again in a moment"
    if current.is_joint or current.goal_voters:
        voters = ", ".join(current.goal_voters or current.voters)
        advice = "wait, or run `manage.py raft members --abandon`" if current.can_be_abandoned else "wait for its end"
        return f"another change is under way, to the voters {voters}: {advice}"
    return ""


def _refusal(current: Configuration, target: Configuration) -> str:
    if target.is_joint or target.goal_voters or not target.voters:
        return "its target must name voters, and neither outgoing voters nor a goal"
    if target.cluster_id != current.cluster_id:
        return f"its target is of cluster {target.cluster_id!r}, this is {current.cluster_id}: ask a node of that one"
    return _refusal_of_servers(current, target)


def _refusal_of_servers(current: Configuration, target: Configuration) -> str:
    for node_id, server in sorted(target.servers.items()):
        known = current.servers.get(node_id)
        if node_id in current.temporary_learners:
            return f"{node_id} is a temporary learner, which cannot become a permanent member: add another node"
        if not server.incarnation:
            return f"the incarnation of {node_id} is unknown: start that node and try again"
        if known is not None and known.incarnation != server.incarnation and current.is_voter(node_id):
            return (
                f"{node_id} votes as incarnation {known.incarnation} and is to be {server.incarnation}: "
                "remove it first, then add it"
            )
    return ""


def can_append(state: ServerState) -> bool:
    """Return whether another configuration entry may follow: the newest one and an entry of this term are committed.

    The dissertation's single-server changes had a bug (raft-dev, 10 July 2015): they lacked the second condition.
    """
    leadership = state.leadership
    return leadership is not None and state.commit_index >= max(state.configuration_index, leadership.first_own_index)


def _with_learners(current: Configuration, target: Configuration) -> Configuration:
    """Return Cold plus every server of the target, with the future voters as learners."""
    step = current.with_members(current.servers | target.servers, current.voters)
    members, newcomers = tuple(sorted(target.servers)), tuple(sorted(set(target.voters) - set(current.servers)))
    return msgspec.structs.replace(step, goal_voters=target.voters, goal_members=members, newcomers=newcomers)


def _joint(current: Configuration, target: Configuration) -> Configuration:
    """Return the joint configuration Cold,new (§6). Servers that leave stay in the configuration until Cnew."""
    step = current.with_members(current.servers | target.servers, target.voters, outgoing=current.voters)
    return msgspec.structs.replace(step, goal_voters=target.voters, goal_members=tuple(sorted(target.servers)))


def _append(
    state: ServerState, configuration: Configuration, now: float, changed_by: str = "", *, transfer_to: str = ""
) -> EntryId:
    """Append a change of the permanent members, which keeps the temporary learners."""
    learners = state.configuration.temporary_learners
    complete = msgspec.structs.replace(configuration, temporary_learners=learners, changed_by=changed_by)
    return append_configuration(state, complete, now, transfer_to=transfer_to)


def request_transfer(state: ServerState, to: str, now: float, asked_by: str) -> None:
    """Transfer leadership at an operator's request, and record the request in the membership history if possible."""
    transfer_leadership(state, to, now, f"asked for by {asked_by}" if asked_by else "")
    if can_append(state):
        _append(state, state.configuration.permanent_part, now, asked_by, transfer_to=to)


def append_configuration(
    state: ServerState, configuration: Configuration, now: float, *, transfer_to: str = ""
) -> EntryId:
    """Append `configuration`, which is in force at once. The caller has checked can_append()."""
    configuration.check()
    dated = msgspec.structs.replace(configuration, changed_at=display_time(state, now), transfer_to=transfer_to)
    index = state.append_own([encode_configuration(dated)])
    roles.refresh_configuration(state, now)
    read_leases.release(state)
    return EntryId(index, state.current_term)


# The leader's next step


def advance(state: ServerState, now: float) -> None:
    """Take the next step of the membership change in progress, if that step is due."""
    if not _may_advance(state):
        return
    configuration = state.configuration
    servers = {node_id: configuration.servers[node_id] for node_id in configuration.goal_members}
    goal = configuration.with_members(servers, configuration.goal_voters)  # Cnew
    if not configuration.is_joint:
        _promote_or_abandon(state, goal, now)
    elif state.node_id in configuration.voters:
        _append(state, goal, now)
    elif best := best_successor(state, now, configuration.voters):  # else the next answer of a voter tries again
        transfer_leadership(state, best, now)


def _may_advance(state: ServerState) -> bool:
    """Return whether a change is in progress and its next step is not blocked by an uncommitted entry or a transfer."""
    return bool(state.configuration.goal_voters) and can_append(state) and not state.as_leader.transfer_to


def _promote_or_abandon(state: ServerState, goal: Configuration, now: float) -> None:
    joining = [node_id for node_id in goal.voters if not state.configuration.is_voter(node_id)]
    caught_up = [_is_caught_up(state, state.progress[peer], now) for peer in joining]
    if all(caught_up):
        _append(state, _joint(state.configuration, goal), now)
        return
    for peer in joining:
        progress = state.progress[peer]
        if now >= progress.moved_at + state.catch_up_timeout_for(progress):
            reason = (
                f"{peer} made no progress for {state.catch_up_timeout_for(progress):.3g} s "
                f"(it has the log up to {progress.match_index} of {state.log.last_index})"
            )
            _abandon(state, reason, now)
            return


def _is_caught_up(state: ServerState, progress: Progress, now: float) -> bool:
    """Return whether a learner may become a voter, by the rounds of dissertation §4.2.1.

    Begin its next round if the last one has ended.

    "Replication of entries to the new server is split into rounds". The learner may "if the last round lasts less than
    an election timeout".
    """
    if progress.recovery_id:
        return False
    if progress.match_index >= progress.catch_up_index:  # a round has ended, or none has begun
        if progress.catch_up_index:
            progress.is_caught_up = now - progress.catch_up_began_at <= state.timeout_for(progress)
        progress.catch_up_index, progress.catch_up_began_at = state.log.last_index, now
    return progress.is_caught_up


def abandon_change(state: ServerState, now: float, asked_by: str = "") -> None:
    """Abandon a change whose new voters are still learners. Raises NotLeader or ConfigurationChangeRefused."""
    state.latest_now = now
    state.must_lead()
    if not state.configuration.goal_voters:
        raise ConfigurationChangeRefused("no change is under way, so there is nothing to abandon")
    if state.configuration.is_joint:
        raise ConfigurationChangeRefused(
            "its joint configuration is in the log: it will be completed. Wait for that, then change the members back"
        )
    if not can_append(state):
        raise ConfigurationChangeRefused("its first step is not committed yet: try again")
    _abandon(state, "requested by an operator", now, asked_by)


def _abandon(state: ServerState, reason: str, now: float, asked_by: str = "") -> None:
    """Return to the current voters. Servers that joined for this change leave, and earlier members stay."""
    current = state.configuration
    joining = set(current.goal_voters) - set(current.voters)
    servers = {node_id: server for node_id, server in current.servers.items() if node_id not in current.newcomers}
    state.events.append(ChangeAbandoned(state.current_term, tuple(sorted(joining)), reason))
    _append(state, current.with_members(servers, current.voters), now, asked_by)


def change_deadline(state: ServerState) -> float:
    """Return the time at which the leader abandons a change unless a joining server makes progress.

    The result is inf if the leader is not waiting for one.
    """
    configuration = state.configuration
    if configuration.is_joint or not _may_advance(state):
        return inf  # advance() comes with answers, and with the tick that gives a transfer up
    joining = set(configuration.goal_voters) - set(configuration.voters)
    progresses = [state.progress[peer] for peer in joining]
    return min((each.moved_at + state.catch_up_timeout_for(each) for each in progresses), default=inf)


# Servers that move


def note_address(state: ServerState, node_id: str, address: str) -> None:
    """Record that a member was reached at `address` and reports that address as its own.

    The leader writes the address to the log.

    This server remembers the address until the configuration has either that address or a newer one.
    """
    server = state.configuration.servers.get(node_id)
    if server is not None and server.address != address:
        state.moved[node_id] = (server.address, address)


def _write_addresses(state: ServerState, now: float) -> None:
    """Write new addresses into the log. An address decides nothing about votes, so one entry is enough."""
    leadership, current = state.leadership, state.configuration
    if leadership is None or leadership.transfer_to or not can_append(state):
        return
    servers = dict(current.servers)
    for node_id, (before, address) in state.moved.items():
        server = servers.get(node_id)
        if server is not None and server.address == before:
            servers[node_id] = msgspec.structs.replace(server, address=address)
            state.events.append(MemberMoved(state.current_term, node_id, address))
    state.moved.clear()
    if servers != current.servers:
        _append(state, current.with_members(servers, current.voters), now)


# Servers that leave


def after_response(state: ServerState, peer: str, now: float) -> None:
    """Advance a membership change, or stop replicating to a removed server, after a follower's response."""
    if not state.configuration.find(peer):
        drop_removed_peer(state, peer, now)
    if state.configuration.goal_voters:
        advance(state, now)
    elif state.moved:
        _write_addresses(state, now)


def drop_removed_peer(state: ServerState, peer: str, now: float) -> bool:
    """Stop replicating to the removed `peer` once that peer knows of its removal or time runs out.

    Return whether replication has stopped.
    """
    leadership, progress = state.as_leader, state.progress[peer]
    knows = min(progress.match_index, progress.sent_commit) >= state.configuration_index
    if not knows and now < leadership.leaving_until:
        return False
    del leadership.leaving[peer], state.progress[peer]
    state.events.append(MemberLeft(state.current_term, peer))
    return True


def last_index_for(state: ServerState, peer: str) -> int:
    """Return the last entry that may be sent to `peer`.

    A server that loses its vote gets that entry once it is committed.

    With an uncommitted Cnew in its log, the server would neither stand for election nor vote for a server without Cnew.
    If the other servers with Cnew were then lost, such servers might make up a majority of Cold, and the cluster needs
    a majority of Cold to proceed from Cold,new.
    """
    if state.configuration_index <= state.commit_index or state.configuration.is_voter(peer):
        return state.log.last_index
    return state.configuration_index - 1


def knows(state: ServerState, node_id: str, now: float) -> bool:
    """Return whether this server accepts messages from `node_id`, which has proved that it belongs to this cluster.

    1. An empty first member accepts them only from the other first members, as long as the empty member cannot be in a
       cluster's log. If that member has a term, it may have voted for a leader that formed a cluster, and if its
       directory was repaired, it may have been in a cluster. In both cases a later member may be the leader by now.
    2. A member that hears from its leader, and a removed server, accept them from every server in any configuration in
       their log. This is how a removed server learns of its removal.
    3. All others accept them from anyone, because the leader may have joined in a configuration that is not here yet.
       Dissertation §4.1: "a server accepts AppendEntries requests from a leader that is not part of the server's latest
       configuration".
    """
    has_promised = state.current_term or state.recovery_id
    if state.log.is_empty and state.first_members is not None and not has_promised:
        return node_id in state.first_members.servers
    is_known = any(configuration.find(node_id) for _, configuration in reversed(state.log.configurations))
    # If earlier configurations were compacted, any server of this cluster may have been in one.
    if is_known or node_id == state.leader_id or state.log.base.configuration_index > 1:
        return True
    server = state.configuration.servers.get(state.node_id)
    is_in_contact = server is not None and server.incarnation == state.incarnation and hears_leader(state, now)
    return not (is_in_contact or state.is_removed)


def sends_to(state: ServerState, node_id: str) -> bool:
    """Return whether this server has, or may soon have, a message for `node_id`. Temporary learners exchange none."""
    if node_id in state.configuration.temporary_learners:
        return not state.is_temporary
    return node_id in state.configuration.servers or node_id in state.progress
