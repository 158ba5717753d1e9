"""The requests about a node's condition, for `raft status`, the other monitoring subcommands and the admin."""

import msgspec

from raftlog.operations.status.report import NodeStatus
from raftlog.raft.server.node_request import NodeRequest


class GetStatus(NodeRequest[NodeStatus], frozen=True, tag="status"):
    pass


class GetNotReadyReasons(NodeRequest[list[str]], frozen=True, tag="readiness"):
    """Asks why the host fails its readiness probe. The answer is empty if it passes."""


class FollowDrainMarker(NodeRequest[None], frozen=True, tag="follow_drain_marker"):
    """Make the node notice that `raft drain` has created or removed its file."""


class GetMetrics(NodeRequest[str], frozen=True, tag="metrics"):
    """Asks for the node's metrics, in Prometheus's text format."""


class ThreadDescription(msgspec.Struct, frozen=True):
    name: str
    doing: str  # "" unless the thread is one of raftlog's
    seconds: float | None  # for which it has been doing that
    native_id: int | None  # None if it has ended
    stack: list[str]  # the innermost call comes last


class ListThreads(NodeRequest[list[ThreadDescription]], frozen=True, tag="threads"):
    """Asks for a description of each thread in the node's process. The node's own threads come first."""

    stacks: bool = False  # whether to include them


class Sample(msgspec.Struct, frozen=True, kw_only=True):
    """One second of a node, from which the admin's pages draw their charts."""

    at: float  # Unix time
    commit_index: int
    per_second: float  # entries committed
    term: int
    leader_id: str
    p50: float | None  # quantiles of the proposals' latency in seconds, or None if there were no proposals
    p99: float | None


class WatchReports(NodeRequest[list[Sample]], frozen=True, tag="watch"):
    """Make the node send reports to the channel layer for a while. The answer has the samples so far."""


class ListSamples(NodeRequest[list[Sample]], frozen=True, tag="samples"):
    since: float  # Unix time, exclusive
