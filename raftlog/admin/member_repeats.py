"""Recognizes a confirmation that was sent twice.

After a double click, the browser shows only the second response. That request is refused, because the first one has
made the change, so the page asks the leader whether the cluster already is as the user wanted.
"""

from typing import Any, Final

from raftlog.conf import current_settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.membership.members import Cluster, poll
from raftlog.operations.status.report import NodeStatus

TIMEOUT: Final = 1.5  # seconds in which the first request may still take effect


def has_taken_effect(action: str, data: dict[str, Any]) -> bool:
    """Wait briefly for the leader's status to show the action, and return whether it does.

    Return False if no leader can tell.
    """

    def why_not() -> str:
        leader = Cluster(current_settings(), leader_timeout=TIMEOUT).status
        return "" if shows_effect(leader, action, data) else "not yet"

    try:
        return not poll(why_not, TIMEOUT)
    except RaftlogError:
        return False


def shows_effect(leader: NodeStatus, action: str, data: dict[str, Any]) -> bool:
    """Return whether the leader's status shows the action as done.

    For a node that has to catch up first, it is enough that the action has started.
    """
    configuration, node_id = leader.to_configuration(), data["node_id"]
    voters = configuration.goal_voters or configuration.voters
    is_removed = node_id in leader.former_members

    def has_joined(new_id: str) -> bool:
        return new_id in configuration.servers and configuration.servers[new_id].address == data["address"]

    match action:
        case "add":
            return has_joined(node_id) and (node_id in voters) != data["learner"]
        case "replace":
            is_leaving = configuration.is_voter(node_id) and node_id not in voters and data["by"] in voters
            return has_joined(data["by"]) and (is_removed or is_leaving)
        case "remove":
            return is_removed
        case "promote":
            return node_id in voters
        case "demote":
            return node_id in configuration.learners and node_id not in voters
        case "transfer":
            return bool(leader.node_id == node_id)
        case _:  # a change that is no longer in progress may have been completed instead of abandoned
            return False
