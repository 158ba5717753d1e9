"""The requests with which nodes hand over the primary's role, and find out on whose server they can commit."""

from raftlog.raft.server.node_request import NodeRequest


class GetPublishedAddress(NodeRequest[str], frozen=True, tag="published_address"):
    """The answer is the connection string with which other hosts reach the node's server."""


class DrainPrimary(NodeRequest[bool], frozen=True, tag="drain_primary"):
    """Let the open transactions finish, and admit no more.

    The answer is False if some remain, and new ones may then begin.
    """


class ProbeServers(NodeRequest[dict[str, str]], frozen=True, tag="probe_servers"):
    """The answer has the error of a commit on each member's server, which is "" after a success."""

    addresses: dict[str, str]  # by node ID


class ReportCommitFailure(NodeRequest[bool], frozen=True, tag="report_commit_failure"):
    """Make the leader start a survey. The answer says whether a recent one found any voter that can commit there."""

    server: str  # the node ID of the primary


class NotePrimaryMove(NodeRequest[None], frozen=True, tag="note_primary_move"):
    """Every voter is told, because any of them may be the next to decide."""

    moves: int  # in the current series
