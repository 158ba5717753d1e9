"""Finds out what has become of a change that the leader has accepted.

That the leader accepts a change says little: a transfer to a dead node is accepted, and then times out.
"""

from enum import StrEnum
from typing import Any, Final, NamedTuple

from raftlog.admin.member_repeats import shows_effect
from raftlog.conf import current_settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.membership.members import Cluster, describe, poll
from raftlog.operations.status.report import NodeStatus

TIMEOUT: Final = 5.0  # seconds that the request waits for the change


class ChangeState(StrEnum):
    DONE = "done"
    FAILED = "failed"
    IN_PROGRESS = "still in progress"
    UNCONFIRMED = "not confirmed"


class ChangeOutcome(NamedTuple):
    state: ChangeState
    detail: str = ""

    def __str__(self) -> str:
        return f"{self.state}: {self.detail}" if self.detail else self.state


def wait_for_outcome(action: str, data: dict[str, Any]) -> ChangeOutcome:
    """Wait until the change is done, or else return its state after TIMEOUT."""
    outcome = ChangeOutcome(ChangeState.UNCONFIRMED)

    def why_not_done() -> str:
        nonlocal outcome
        outcome = _outcome_so_far(Cluster(current_settings(), leader_timeout=TIMEOUT).status, action, data)
        return outcome.detail

    try:
        poll(why_not_done, TIMEOUT)
    except RaftlogError as error:
        return ChangeOutcome(ChangeState.UNCONFIRMED, str(error).removesuffix("."))
    return outcome


def _outcome_so_far(leader: NodeStatus, action: str, data: dict[str, Any]) -> ChangeOutcome:
    configuration = leader.to_configuration()
    is_changing = configuration.goal_voters or configuration.is_joint or not leader.configuration_committed
    if action != "transfer" and is_changing:
        detail = f"the cluster has {describe(configuration)}. The Members page shows its progress"
        return ChangeOutcome(ChangeState.IN_PROGRESS, detail)
    if action == "abandon" or shows_effect(leader, action, data):
        return ChangeOutcome(ChangeState.DONE)
    if action == "transfer":
        detail = (
            f"{data['node_id']} did not take over within {TIMEOUT:g} s, and {leader.node_id} leads. "
            "See the Cluster page for its state"
        )
    else:
        detail = (
            f"it was abandoned or superseded, and the cluster has {describe(configuration)}. "
            f"The output of `manage.py raft run` on {leader.node_id} gives the reason"
        )
    return ChangeOutcome(ChangeState.FAILED, detail)
