"""How a server learns that it was removed from the cluster (dissertation §4.2.2).

If the server was offline, its own log may not say so, because a leader soon stops sending to a removed server. Messages
from leaders and responses from voters therefore carry the index of the committed configuration that excludes the
removed server. A temporary learner is never told, because it joins again (temporary_learners.py).
"""

from math import inf

from raftlog.raft.consensus import roles
from raftlog.raft.consensus.events import RemovedFromCluster
from raftlog.raft.consensus.server_state import ServerState


def removed_index(state: ServerState, node_id: str) -> int:
    """Return the index of the configuration in force, if it is committed and without `node_id`; else 0."""
    is_committed = 0 < state.configuration_index <= state.commit_index
    return state.configuration_index if is_committed and not state.configuration.find(node_id) else 0


def learn_removal(state: ServerState, index: int, now: float) -> None:
    """Learn from the leader or a voter that the committed configuration at `index` excludes this server.

    This server's own log may contain the removal but lack the entry that added the server back. If the log has a newer
    configuration than the one at `index`, the message is out of date.
    """
    if index < max(state.configuration_index, 1) or state.is_removed or state.log.is_empty:
        return
    state.is_removed = True
    state.election_deadline = inf
    state.events.append(RemovedFromCluster(state.current_term, index))
    if state.candidacy is not None:
        roles.become_follower(state, state.current_term, "", now)
