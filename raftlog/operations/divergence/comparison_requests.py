"""The requests with which the admin has a node compare all rows, and reads the result (node/divergence/results.py)."""

from typing import Any

import msgspec

from raftlog.raft.server.node_request import Acknowledgement, NodeRequest


class RowComparison(msgspec.Struct, frozen=True, kw_only=True):
    """One comparison of all rows. It is in progress until it has either `found` or `error`."""

    began_at: float = 0.0  # Unix time
    incarnations: dict[str, str] = {}  # of the members that it compares, by node
    progress: dict[str, str] = {}  # node -> how many rows it has read, or why it failed
    found: dict[str, Any] = {}  # see cluster_digest.report()
    error: str = ""

    @property
    def is_running(self) -> bool:
        return not self.found and not self.error


class StartComparison(NodeRequest[Acknowledgement], frozen=True, tag="comparison_start"):
    """Makes the node start a comparison of all rows, unless it is already running one."""


class KeepComparison(NodeRequest[Acknowledgement], frozen=True, tag="comparison_keep"):
    """Gives a node the result of another node's comparison."""

    comparison: RowComparison


class GetComparison(NodeRequest[RowComparison | None], frozen=True, tag="comparison_latest"):
    """Asks for the latest comparison that the node knows of."""
