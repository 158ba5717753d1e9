"""Tells an outage from a report whose own connections were too slow. Keeps no state.

If a node still hears from the members that have failed to answer in time, then their silence proves nothing. That it
names a leader is not enough, because it does so for an election timeout after that leader has frozen.
"""

from collections.abc import Iterable
from typing import Final

from raftlog.operations.status.report import ClusterReport, MemberReport, NodeStatus
from raftlog.raft.transport.connection_failures import ConnectionFailure, FailureCause

# Seconds without contact to the leader after which a member is not up, even if it responds to us.
SILENT: Final = 2.0


def is_timeout(error: ConnectionFailure | None) -> bool:
    return error is not None and error.cause in (FailureCause.NO_ROUTE, FailureCause.HANGS)


def find_witness(report: ClusterReport, statuses: Iterable[NodeStatus]) -> str:
    """Return the ID of a node that contradicts a report without a leader or a majority, or ""."""
    if report.leader_id is not None:
        vouched = len(vouched_for(report, report.leader_id))
        needed = report.voters // 2 + 1
        return report.leader_id if report.voters_answering < needed <= report.voters_answering + vouched else ""
    hearing = {each.node_id for each in statuses if _hears_leader(each) and each.current_term == report.term}
    current = [row for row in report.members if row.node_id in hearing]
    return next((row.node_id for row in current if vouched_for(report, row.node_id)), "")


def vouched_for(report: ClusterReport, node_id: str) -> list[str]:
    """Return the voters that have not answered in time, but that this node follows, or has just heard from."""
    [witness] = [row for row in report.members if row.node_id == node_id]

    def is_in_contact(row: MemberReport) -> bool:
        if node_id == report.leader_id:
            return _is_recent(row.last_contact)
        return row.node_id == witness.leader_id

    silent = [row for row in report.members if row.kind in ("voter", "leaving") and is_timeout(row.error)]
    return [row.node_id for row in silent if is_in_contact(row)]


def _hears_leader(status: NodeStatus) -> bool:
    leader = status.members.get(status.leader_id)
    return leader is not None and _is_recent(leader.last_contact)


def _is_recent(last_contact: float | None) -> bool:
    return last_contact is not None and last_contact <= SILENT
