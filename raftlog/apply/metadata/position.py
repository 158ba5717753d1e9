"""Checks that the database matches a position in this node's log, at startup and after the database is replaced."""

from typing import Final

from raftlog.exceptions.storage import DatabaseExchanged, IdentityMismatch, LogLost
from raftlog.raft.consensus.log import RaftLog

# A database only applies committed entries, so the log must be at fault, and a node with an outdated log would break
# its promises. `raft run` appends the repair steps (operations/status/conditions.py).
LOST: Final = (
    ". The log directory must have been emptied or replaced by an older copy. This node no longer knows what it has "
    "promised, so it cannot continue as the same member"
)


def check_position(machine: object, log: RaftLog, cluster_id: str, *, may_be_ahead: bool = False) -> None:
    """Reject a database that does not match a position in this node's log (rule: log position).

    This only reads and takes no lock. `raft run` appends the next steps to this function's errors.

    Args:
        machine: The machine's position() is the database's. A machine without that method persists nothing.
        may_be_ahead: The log was repaired, and the node is fetching the missing entries again.
    """
    position = getattr(machine, "position", None)
    if position is None:
        return
    found_cluster, index, term = position()
    logs_cluster = log.configuration[1].cluster_id
    if cluster_id and logs_cluster and cluster_id != logs_cluster:
        raise IdentityMismatch(
            f"the data directory belongs to cluster {cluster_id}, but its log to {logs_cluster}: `raft recover` or "
            "`raft restore` was interrupted here. Run it again"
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
    # A database that is older than the log's base catches up from a snapshot (snapshots/pull.py).
    if index and not log.matches(index, term):
        raise LogLost(
            f"the database has applied entry {index} of term {term}, the log has term {log.term_at(index)} there{LOST}"
        )


def cluster_at(log: RaftLog, index: int) -> str:
    """Return the cluster id at `index`. A recovered or restored cluster continues another cluster's log."""
    found = [configuration.cluster_id for at, configuration in log.configurations if at <= index]
    return found[-1] if found else ""
