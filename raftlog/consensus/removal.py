"""How a server learns that it was removed from the cluster (dissertation §4.2.2).

Its own log may not say so if it was away, since a leader soon stops sending to a removed server. So the messages of
leaders and the answers of voters carry the index of the committed configuration that is without it.
"""

from __future__ import annotations

from math import inf

from raftlog.consensus import roles
from raftlog.consensus.events import RemovedFromCluster
from raftlog.consensus.server_state import ServerState


def removed_index(state: ServerState, node_id: str) -> int:
    """Index of the configuration in force, if it is committed and without `node_id`; else 0."""
    is_committed = 0 < state.configuration_index <= state.commit_index
    return state.configuration_index if is_committed and node_id not in state.configuration.servers else 0


def learn_removal(state: ServerState, index: int, now: float) -> None:
    """The leader, or a voter, says that the committed configuration at `index` is without this server.

    This server's own log may hold the removal, and lack the entry that took the server in again. If the log has a newer
    configuration than the one at `index`, the message is out of date.
    """
    if index < max(state.configuration_index, 1) or state.is_removed or state.log.is_empty:
        return
    state.is_removed = True
    state.election_deadline = inf
    state.events.append(RemovedFromCluster(state.current_term, index))
    if state.candidacy is not None:
        roles.become_follower(state, state.current_term, "", now)
