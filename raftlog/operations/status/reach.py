"""Finds out which hosts can reach which, and why not, for `raft status`.

Each node is asked to open a new connection to every other member. A node's existing connections would prove nothing,
because an idle one outlives a partition.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import closing
from functools import partial
from typing import Final

import msgspec

from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import ask, connect, in_parallel
from raftlog.raft.transport.connection_failures import ConnectionFailure, FailureCause, failure_of

REQUEST: Final = "reach"
MAX_TIMEOUT: Final = 10.0  # seconds

Errors = dict[str, ConnectionFailure | None]  # peer -> why connecting to that peer failed, or None on success
# Addresses of the nodes that respond (None: this host's) -> what each of them found.
Probe = Callable[[Mapping[str, str | None]], dict[str, Errors]]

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


def try_peers(settings: Settings, addresses: Mapping[str, str], timeout: float) -> Errors:
    """Connect to each address. This is a node's response to REQUEST."""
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
    """Send REQUEST to each of the nodes. Nodes that do not respond in time are left out."""
    request = partial(ask, settings, REQUEST, {"timeout": timeout}, timeout=timeout + 1)
    return in_parallel(lambda node_id: msgspec.convert(request(target=nodes[node_id]), Errors), nodes, timeout + 2)
