"""Changes of the cluster's members (paper §6; dissertation §4.2.1, §4.2.2, §4.3).

A change has a goal: the configuration that is to be. It takes up to three entries, each appended once the one before it
is committed:

    Cold ──> Cold + learners, with the goal ──> Cold,new (joint) ──> Cnew
             future voters catch up             majorities of both

The goal stands in the entries, so a new leader goes on where the old one was lost. A change without new voters skips
the first step. A change that keeps the voters as they are is a single entry.

Rules about this file:
- The leader appends no configuration before an entry of its own term is committed, nor while the newest configuration
  is not committed. The first version of the dissertation's single-server changes lacked the first condition, and was
  wrong.
- A learner counts for nothing until it is caught up, so adding a server never costs the cluster its majority.
- A leader that is not to vote any more hands over before Cnew, so that one of the new voters appends Cnew.
"""

from __future__ import annotations

from math import inf

import msgspec

from raftlog.consensus import roles
from raftlog.consensus.configuration import Configuration, encode_configuration
from raftlog.consensus.entries import EntryId
from raftlog.consensus.events import ChangeAbandoned, MemberLeft, MemberMoved
from raftlog.consensus.priority import best_successor
from raftlog.consensus.progress import Progress
from raftlog.consensus.server_state import Leadership, ServerState
from raftlog.consensus.timeout_now import transfer_leadership
from raftlog.consensus.timing import hears_leader
from raftlog.exceptions import ConfigurationChangeRefused


def change_configuration(state: ServerState, target: Configuration, based_on: int, now: float) -> EntryId:
    """As the leader, begin to change the members to those of `target`. Returns the id of the first entry that does it.

    Args:
        target: not joint, without a goal, of this cluster. Every new server states its incarnation.
        based_on: index of the configuration from which `target` was made (compare and set).

    Raises:
        NotLeader, ConfigurationChangeRefused, InvalidEntry.
    """
    state.latest_now = now
    if reason := _refusal(state, target, based_on, state.must_lead()):
        raise ConfigurationChangeRefused(reason)
    target.check()
    current = state.configuration
    joining = set(target.voters) - set(current.voters)
    if joining:
        return _append(state, _with_learners(current, target), now)
    if set(target.voters) == set(current.voters):
        return _append(state, target, now)
    return _append(state, _joint(current, target), now)


def _refusal(state: ServerState, target: Configuration, based_on: int, leadership: Leadership) -> str:
    current = state.configuration
    if based_on != state.configuration_index:
        return (
            f"it was made from the configuration at index {based_on}, but the one at {state.configuration_index} is in "
            "force: look at the members again"
        )
    if leadership.transfer_to:
        return f"leadership is being transferred to {leadership.transfer_to}: ask again in a moment"
    if not can_append(state):
        return "the configuration in force, or the leader's first entry, is not committed yet: ask again in a moment"
    if current.is_joint or current.goal_voters:
        voters = ", ".join(current.goal_voters or current.voters)
        return f"another change is under way, to the voters {voters}: wait, or run `manage.py raft members --abandon`"
    if target.is_joint or target.goal_voters or not target.voters:
        return "its target must name voters, and neither outgoing voters nor a goal"
    if target.cluster_id != current.cluster_id:
        return f"its target is of cluster {target.cluster_id!r}, this is {current.cluster_id}: ask a node of that one"
    return _refusal_of_servers(current, target)


def _refusal_of_servers(current: Configuration, target: Configuration) -> str:
    for node_id, server in sorted(target.servers.items()):
        known = current.servers.get(node_id)
        if not server.incarnation:
            return f"the incarnation of {node_id} is not stated: start that node, and ask again"
        if known is not None and known.incarnation != server.incarnation and current.is_voter(node_id):
            return (
                f"{node_id} votes as incarnation {known.incarnation} and is to be {server.incarnation}: "
                "remove it first, then add it"
            )
    return ""


def can_append(state: ServerState) -> bool:
    """Whether another configuration entry may follow: the newest one and an entry of this term are committed.

    The dissertation's single-server changes had a bug (raft-dev, 10 July 2015): they lacked the second condition.
    """
    leadership = state.leadership
    return leadership is not None and state.commit_index >= max(state.configuration_index, leadership.first_own_index)


def _with_learners(current: Configuration, target: Configuration) -> Configuration:
    """Cold with every server of the target. Servers that are to vote, and do not yet, learn."""
    step = current.with_members(current.servers | target.servers, current.voters)
    members, newcomers = tuple(sorted(target.servers)), tuple(sorted(set(target.voters) - set(current.servers)))
    return msgspec.structs.replace(step, goal_voters=target.voters, goal_members=members, newcomers=newcomers)


def _joint(current: Configuration, target: Configuration) -> Configuration:
    """Cold,new (§6). Servers that leave stay in it until Cnew."""
    step = current.with_members(current.servers | target.servers, target.voters, outgoing=current.voters)
    return msgspec.structs.replace(step, goal_voters=target.voters, goal_members=tuple(sorted(target.servers)))


def _append(state: ServerState, configuration: Configuration, now: float) -> EntryId:
    configuration.check()
    index = state.append_own([encode_configuration(configuration)])
    roles.refresh_configuration(state, now)
    return EntryId(index, state.current_term)


# The leader's next step


def advance(state: ServerState, now: float) -> None:
    """Take the next step of the change that the configuration in force is on, if it is time for it."""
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
    """Whether a change is on its way, and neither an entry nor a transfer has to end before its next step."""
    return bool(state.configuration.goal_voters) and can_append(state) and not state.as_leader.transfer_to


def _promote_or_abandon(state: ServerState, goal: Configuration, now: float) -> None:
    joining = [node_id for node_id in goal.voters if not state.configuration.is_voter(node_id)]
    caught_up = [_is_caught_up(state, state.progress[peer], now) for peer in joining]
    if all(caught_up):
        _append(state, _joint(state.configuration, goal), now)
        return
    for peer in joining:
        progress = state.progress[peer]
        if now >= progress.moved_at + state.settings.catch_up_timeout:
            reason = (
                f"{peer} made no progress for {state.settings.catch_up_timeout:g} s "
                f"(it has the log up to {progress.match_index} of {state.log.last_index})"
            )
            _abandon(state, reason, now)
            return


def _is_caught_up(state: ServerState, progress: Progress, now: float) -> bool:
    """Whether a learner may become a voter, by the rounds of dissertation §4.2.1.

    "Replication of entries to the new server is split into rounds". It may "if the last round lasts less than an
    election timeout".
    """
    if progress.recovery_id:
        return False
    if progress.match_index >= progress.catch_up_index:  # a round has ended, or none has begun
        if progress.catch_up_index:
            progress.is_caught_up = now - progress.catch_up_began_at <= state.settings.election_timeout
        progress.catch_up_index, progress.catch_up_began_at = state.log.last_index, now
    return progress.is_caught_up


def abandon_change(state: ServerState, now: float) -> None:
    """Give a change up, while its new voters only learn. Raises NotLeader, ConfigurationChangeRefused."""
    state.latest_now = now
    state.must_lead()
    if not state.configuration.goal_voters:
        raise ConfigurationChangeRefused("no change is under way, so nothing needs to be given up")
    if state.configuration.is_joint:
        raise ConfigurationChangeRefused(
            "its joint configuration is in the log: it will be completed. Wait for that, then change the members back"
        )
    if not can_append(state):
        raise ConfigurationChangeRefused("its first step is not committed yet: ask again")
    _abandon(state, "it was asked to", now)


def _abandon(state: ServerState, reason: str, now: float) -> None:
    """Go back to the present voters. Servers that came for the change leave; earlier members stay."""
    current = state.configuration
    joining = set(current.goal_voters) - set(current.voters)
    servers = {node_id: server for node_id, server in current.servers.items() if node_id not in current.newcomers}
    state.events.append(ChangeAbandoned(state.current_term, tuple(sorted(joining)), reason))
    _append(state, current.with_members(servers, current.voters), now)


def change_deadline(state: ServerState) -> float:
    """When the leader gives a change up unless a server makes progress; inf if it waits for none."""
    configuration = state.configuration
    if configuration.is_joint or not _may_advance(state):
        return inf  # advance() comes with answers, and with the tick that gives a transfer up
    joining = set(configuration.goal_voters) - set(configuration.voters)
    moved_at = min((state.progress[peer].moved_at for peer in joining), default=inf)
    return moved_at + state.settings.catch_up_timeout


# Servers that move


def note_address(state: ServerState, node_id: str, address: str) -> None:
    """A member was reached at `address`, which it calls its own. As the leader, write that into the log.

    This server remembers the address until the configuration has it, or has another one again.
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
    """A follower answered. So a change of the members may go on, or a server that leaves may know so."""
    if peer not in state.configuration.servers:
        let_go(state, peer, now)
    if state.configuration.goal_voters:
        advance(state, now)
    elif state.moved:
        _write_addresses(state, now)


def let_go(state: ServerState, peer: str, now: float) -> bool:
    """`peer` is no member any more. Returns whether it has left, so that this leader sends it nothing more."""
    leadership, progress = state.as_leader, state.progress[peer]
    knows = min(progress.match_index, progress.sent_commit) >= state.configuration_index
    if not knows and now < leadership.leaving_until:
        return False
    del leadership.leaving[peer], state.progress[peer]
    state.events.append(MemberLeft(state.current_term, peer))
    return True


def last_index_for(state: ServerState, peer: str) -> int:
    """The last entry that may be sent to `peer`. A server that loses its vote gets that entry once it is committed.

    With an uncommitted Cnew in its log, it would neither stand for election nor vote for a server without Cnew. If then
    the servers with Cnew were lost, a majority of Cold might consist of such servers. But the cluster needs a majority
    of Cold to go on from Cold,new.
    """
    if state.configuration_index <= state.commit_index or state.configuration.is_voter(peer):
        return state.log.last_index
    return state.configuration_index - 1


def knows(state: ServerState, node_id: str, now: float) -> bool:
    """Whether this server takes messages of `node_id`, which has shown that it is of this cluster.

    1. An empty first member takes them from the other first members only, as long as it cannot be in the log of a
       cluster. With a term it may have voted for a leader that formed one. With a repaired folder it may have been in
       one. A later member may lead by now.
    2. A member that hears its leader, and a server that was removed, take them from every server in a configuration of
       their log. A removed server then learns that it was.
    3. All others take them from everybody: the leader may have come with a configuration that is not here yet.
       Dissertation §4.1: "a server accepts AppendEntries requests from a leader that is not part of the server's latest
       configuration".
    """
    has_promised = state.current_term or state.recovery_id
    if state.log.is_empty and state.first_members is not None and not has_promised:
        return node_id in state.first_members.servers
    is_known = any(node_id in configuration.servers for _, configuration in state.log.configurations)
    # If the log gave earlier configurations up, any server of this cluster may have been in one.
    if is_known or node_id == state.leader_id or state.log.base.configuration_index > 1:
        return True
    server = state.configuration.servers.get(state.node_id)
    is_settled = server is not None and server.incarnation == state.incarnation and hears_leader(state, now)
    return not (is_settled or state.is_removed)


def sends_to(state: ServerState, node_id: str) -> bool:
    """Whether this server has, or may soon have, a message for `node_id`."""
    return node_id in state.configuration.servers or node_id in state.progress
