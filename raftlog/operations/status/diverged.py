"""Reports a divergence once, under the node that has diverged, with the steps of the repair that remain.

A running node knows best whether it has diverged. While it is stopped, only its peers remember. They keep its message
until they have compared with its new database, so a message that the node itself no longer reports is ignored.
"""

from typing import Final

from msgspec.structs import replace

from raftlog.operations.divergence.result import DIVERGED, finding_of
from raftlog.operations.status.conditions import STOP, describe_condition
from raftlog.operations.status.report import ClusterReport, MemberReport
from raftlog.operations.status.sections import Found
from raftlog.raft.server.problems import Problem, ProblemCode, WarningCode

# The conditions that every diverged node has, because it applies nothing more. Their own advice would not help.
_CONSEQUENCES: Final = (ProblemCode.APPLY_FAILS, "behind")
_WHILE_STOPPED: Final = "It is stopped. Rebuild its database, unless you have just done so, and then start it:"


def is_about_peer(warning: Problem) -> bool:
    return warning.code == WarningCode.MAY_DIFFER and "peer" in warning.fields


def with_divergence(found: list[Found], row: MemberReport, report: ClusterReport) -> list[Found]:
    """Return a node's conditions, amended by what the node or its peers say about its divergence."""
    if any(each.name == ProblemCode.DIVERGED for each in found):
        return [_without_repeated_steps(each) for each in found if each.name not in _CONSEQUENCES]
    texts = _said_by_peers(row, report)
    message = next((text for text in texts if text.startswith(DIVERGED)), "")
    if message and not row.reachable:
        diverged = describe_condition(ProblemCode.DIVERGED.value, row.node_id, detail=finding_of(message))
        others = [each for each in found if each.name != "unreachable"]
        if others == found:  # it may be running, out of this host's reach
            return [*others, diverged]
        steps = [step for step in diverged.steps if step["run"] != STOP]
        return [*others, replace(diverged, advice=_WHILE_STOPPED, steps=steps)]
    if texts and not message:
        return [*found, describe_condition(WarningCode.MAY_DIFFER.value, row.node_id, detail=texts[0])]
    return found


def _without_repeated_steps(condition: Found) -> Found:
    return replace(condition, text=finding_of(condition.text)) if condition.name == ProblemCode.DIVERGED else condition


def _said_by_peers(row: MemberReport, report: ClusterReport) -> list[str]:
    return [
        warning.text.removeprefix(f"{row.node_id}: ")
        for peer in report.members
        if peer.cluster_id == report.cluster_id
        for warning in peer.warnings
        if is_about_peer(warning) and warning.fields["peer"] == row.node_id
    ]
