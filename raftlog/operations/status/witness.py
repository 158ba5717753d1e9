"""Tells an outage from a report whose own connections were too slow. Keeps no state.

A node loses its leader within an election timeout of a real outage. If it still has one after the others have failed
to answer in time, then their silence proves nothing.
"""

from __future__ import annotations

from typing import Final

from raftlog.operations.status.report import ClusterReport, MemberReport
from raftlog.raft.transport.connection_failures import ConnectionFailure, FailureCause

# Seconds without contact to the leader after which a member is not up, even if it responds to us.
SILENT: Final = 2.0


def is_timeout(error: ConnectionFailure | None) -> bool:
    return error is not None and error.cause in (FailureCause.NO_ROUTE, FailureCause.HANGS)


def find_witness(report: ClusterReport) -> str:
    """Return the ID of a node that contradicts a report without a leader or a majority, or ""."""
    if report.leader_id is not None:
        vouched = len(vouched_for(report, report.leader_id))
        needed = report.voters // 2 + 1
        return report.leader_id if report.voters_answering < needed <= report.voters_answering + vouched else ""
    current = [row for row in report.members if row.reachable and row.current_term == report.term]
    return next((row.node_id for row in current if vouched_for(report, row.node_id)), "")


def vouched_for(report: ClusterReport, node_id: str) -> list[str]:
    """Return the voters that have not answered in time, but that this node follows, or has just heard from."""
    [witness] = [row for row in report.members if row.node_id == node_id]

    def is_in_contact(row: MemberReport) -> bool:
        if node_id == report.leader_id:
            return row.last_contact is not None and row.last_contact <= SILENT
        return row.node_id == witness.leader_id

    silent = [row for row in report.members if row.kind in ("voter", "leaving") and is_timeout(row.error)]
    return [row.node_id for row in silent if is_in_contact(row)]
