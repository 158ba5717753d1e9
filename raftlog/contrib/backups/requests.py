"""What other processes ask of a node about its backups."""

from raftlog.raft.server.node_request import NodeRequest


class ListBackups(NodeRequest[None], frozen=True, tag="list_backups"):
    """Make the node list the storage now, so that its status shows a backup that another process has made."""
