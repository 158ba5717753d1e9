"""Finds out which hosts can reach which, and why not, for `raft status`.

Each node is asked to open a new connection to every other member. A node's existing connections would prove nothing,
because an idle one outlives a partition.
"""

from collections.abc import Callable, Mapping
from contextlib import closing
from typing import Final

from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import connect, in_parallel, send
from raftlog.raft.server.node_request import NodeRequest
from raftlog.raft.transport.connection_failures import ConnectionFailure, FailureCause, failure_of

MAX_TIMEOUT: Final = 10.0  # seconds

Errors = dict[str, ConnectionFailure | None]  # peer -> why connecting to that peer failed, or None on success
# Addresses of the nodes that respond (None: this host's) -> what each of them found.
type Probe = Callable[[Mapping[str, str | None]], dict[str, Errors]]

# For the table of connections.
WORDS: Final[dict[str, str]] = {
    FailureCause.REFUSED: "refused",
    FailureCause.NO_ROUTE: "no route",
    FailureCause.HANGS: "hangs",
    FailureCause.WRONG_SECRET: "wrong secret",
    FailureCause.WRONG_NAME: "wrong cluster",
    FailureCause.WRONG_CERTIFICATE: "TLS fails",
}
_NOT_RESOLVED: Final = ConnectionFailure(FailureCause.NO_ROUTE, "name resolution timed out")


class TryPeers(NodeRequest[Errors], frozen=True, tag="reach"):
    """Make the node open a new connection to each other member."""

    timeout: float  # seconds for each


def try_peers(settings: Settings, addresses: Mapping[str, str], timeout: float) -> Errors:
    """Connect to each address. This is a node's answer to TryPeers."""
    timeout = min(timeout, MAX_TIMEOUT)

    def attempt(peer: str) -> ConnectionFailure | None:
        try:
            with closing(connect(settings, addresses[peer], connect_timeout=timeout)) as client:
                client.connect()
        except (RaftlogError, OSError) as error:
            return failure_of(error)
        return None

    found = in_parallel(attempt, addresses, timeout + 0.5)
    return {peer: found.get(peer, _NOT_RESOLVED) for peer in addresses}


def probe(settings: Settings, timeout: float, nodes: Mapping[str, str | None]) -> dict[str, Errors]:
    """Send TryPeers to each of the nodes. Nodes that do not respond in time are left out."""

    def fetch(node_id: str) -> Errors:
        return send(settings, TryPeers(timeout), target=nodes[node_id], timeout=timeout + 1)

    return in_parallel(fetch, nodes, timeout + 2)
