"""The requests with which nodes hand over the primary's role, and find out on whose server they can commit."""

from raftlog.raft.server.node_request import NodeRequest


class GetPublishedAddress(NodeRequest[str], frozen=True, tag="published_address"):
    """Ask a node for the connection string with which other hosts reach its server."""


class DrainPrimary(NodeRequest[bool], frozen=True, tag="drain_primary"):
    """Let the open transactions finish, and admit no more.

    The answer is False if some remain, and new ones may then begin.
    """


class ProbeServers(NodeRequest[dict[str, str]], frozen=True, tag="probe_servers"):
    """Ask a node to try a commit on these members' servers. The answer has each error, or "" for a success."""

    addresses: dict[str, str]  # by node ID


class ReportCommitFailure(NodeRequest[bool], frozen=True, tag="report_commit_failure"):
    """Make the leader start a survey. The answer says whether a recent one found any voter that can commit there."""

    server: str  # the node ID of the primary


class NotePrimaryMove(NodeRequest[None], frozen=True, tag="note_primary_move"):
    """Tell a voter that the primary has moved. Every voter is told, because any of them may be the next to decide."""

    moves: int  # in the current series
