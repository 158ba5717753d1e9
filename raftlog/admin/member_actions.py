"""Chooses the actions that the Members page offers for each member, and the one that it advises. Keeps no state.

The report may be outdated by the time of the click, so members.py and the leader check each action again.
"""

from raftlog.operations.membership.majority import has_majority, members_up, voters_of
from raftlog.operations.status.cells import has_diverged
from raftlog.operations.status.report import ClusterReport, MemberReport


def possible_actions(row: MemberReport, report: ClusterReport) -> list[str]:
    """Return the keys of members.ACTIONS that can succeed for this member."""
    if not accepts_changes(report) or is_changing(report):
        return []
    voters, up, node = voters_of(report), members_up(report), {row.node_id}
    new = {""}  # stands for a replacement, which counts because it becomes a voter only once it has caught up
    is_possible: dict[str, bool] = {}
    if row.kind == "waiting":
        is_waiting = "waits_to_be_added" in _conditions_of(row, report)
        is_possible = {"add": is_waiting and has_majority(voters | node, up | node)}
    elif row.kind == "learner":
        is_possible = {
            "promote": row.up and has_majority(voters | node, up),
            "replace": has_majority(voters, up),
            "remove": has_majority(voters, up),
        }
    elif row.kind == "voter":
        is_possible = {
            "transfer": row.up and not row.drained and row.node_id != report.leader_id,
            "demote": has_majority(voters - node, up),
            "replace": has_majority(voters - node | new, up | new),
            "remove": has_majority(voters - node, up),
        }
    return [action for action, possible in is_possible.items() if possible]


def advised_action(row: MemberReport, report: ClusterReport) -> str:
    """Return the possible action that restores or completes the membership, or "" if this member needs none."""
    possible = possible_actions(row, report)
    if "add" in possible:
        return "add"
    return "replace" if "replace" in possible and not row.reachable and not has_diverged(row, report) else ""


def accepts_changes(report: ClusterReport) -> bool:
    """Return whether a leader runs and a majority responds."""
    has_leader = report.leader_id is not None and not report.runs_in_clients
    return has_leader and 2 * report.voters_answering > report.voters


def is_changing(report: ClusterReport) -> bool:
    return bool(report.configuration and report.configuration.goal_voters)


def _conditions_of(row: MemberReport, report: ClusterReport) -> set[str]:
    return {each.name for each in report.conditions if each.node_id == row.node_id}
