"""Decides whether a set of voters could accept writes, by the status's meaning of "up".

The membership subcommands, `raft drain` and the admin's Members page all ask here.
"""

from collections.abc import Collection

from raftlog.operations.status.report import ClusterReport


def voters_of(report: ClusterReport) -> set[str]:
    return {row.node_id for row in report.members if row.kind in ("voter", "leaving")}


def members_up(report: ClusterReport) -> set[str]:
    return {row.node_id for row in report.members if row.up}


def has_majority(voters: Collection[str], counted: Collection[str]) -> bool:
    """Return whether more than half of `voters` are among the `counted` nodes."""
    return 2 * len(set(voters) & set(counted)) > len(voters)


def why_unable(report: ClusterReport, voters: Collection[str], joining: Collection[str]) -> str:
    """Return why a change to these voters would stop all writes, with what to do instead, or "" if it would not.

    Args:
        joining: The nodes that are not members yet. They count, because they vote only once they have caught up.
    """
    up = members_up(report)
    counted = up | set(joining)
    if has_majority(voters, counted):
        return _why_no_leader(report, voters, counted)
    missing = sorted(set(voters) - counted)
    present = voters_of(report)
    advice = "`manage.py raft status` shows why, and the fix"
    if has_majority(present, up) and (removable := sorted(present - up)):
        advice += f". To give up {' and '.join(removable)} instead, run `manage.py raft remove {' '.join(removable)}`"
    return (
        f"The voters would be {', '.join(sorted(voters))}, but {' and '.join(missing)} "
        f"{'is' if len(missing) == 1 else 'are'} not up, so the cluster could no longer accept writes. {advice}."
    )


def _why_no_leader(report: ClusterReport, voters: Collection[str], counted: set[str]) -> str:
    """Return why none of these voters could lead, or "".

    A drained voter does not take over, so the current leader could not leave.
    """
    drained = sorted(row.node_id for row in report.members if row.drained and row.node_id in voters)
    if set(voters) == voters_of(report) or counted.intersection(voters).difference(drained):
        return ""
    return (
        f"The voters would be {', '.join(sorted(voters))}, but none could lead, because {' and '.join(drained)} "
        f"{'is' if len(drained) == 1 else 'are'} drained. First run `manage.py raft drain --undo` on {drained[0]}."
    )
