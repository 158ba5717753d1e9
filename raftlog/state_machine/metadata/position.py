"""Is the database a point of this node's own log? The node asks at its start, and when it finds another database."""

from __future__ import annotations

from typing import Final

from raftlog.consensus.log import RaftLog
from raftlog.exceptions import DatabaseExchanged, IdentityMismatch, LogLost

# A database has applied committed entries only, so the log is wrong. A node with an older log would break promises.
# `raft run` adds the steps that mend it (cluster/conditions.py).
LOST: Final = (
    ". So the log folder was emptied, or replaced by an older copy. This node does not know its own promises any more, "
    "so it cannot go on as the same member"
)


def check_position(machine: object, log: RaftLog, cluster_id: str, *, may_be_ahead: bool = False) -> None:
    """Refuse a database that is not a point of this node's own log (rule: log position).

    machine: its position() is that of the database. A machine without this method keeps nothing.
    may_be_ahead: the log was repaired, and the node fetches the missing entries again.
    It only reads, in the caller's thread, and takes no lock. `raft run` adds the next steps to its errors.
    """
    position = getattr(machine, "position", None)
    if position is None:
        return
    found_cluster, index, term = position()
    logs_cluster = log.configuration[1].cluster_id
    if cluster_id and logs_cluster and cluster_id != logs_cluster:
        raise IdentityMismatch(
            f"the folder belongs to cluster {cluster_id}, its log to {logs_cluster}: `raft recover` or `raft restore` "
            "was interrupted here. Run it again"
        )
    at_index = cluster_at(log, index) or cluster_id
    if found_cluster and at_index and found_cluster != at_index:
        raise DatabaseExchanged(
            f"the database belongs to cluster {found_cluster}, the log to {at_index}: one of the two was exchanged, or "
            "restored from elsewhere"
        )
    if index > log.last_index:
        if may_be_ahead:
            return
        raise LogLost(
            f"the database has applied entry {index}, but the log of this node ends at {log.last_index}{LOST}"
        )
    # A database that is older than the log's base is brought up by a snapshot (snapshots/pull.py).
    if index and not log.matches(index, term):
        raise LogLost(
            f"the database has applied entry {index} of term {term}, the log has term {log.term_at(index)} there{LOST}"
        )


def cluster_at(log: RaftLog, index: int) -> str:
    """The cluster of the log at `index`. A recovered or restored cluster continues the log of another one."""
    found = [configuration.cluster_id for at, configuration in log.configurations if at <= index]
    return found[-1] if found else ""
