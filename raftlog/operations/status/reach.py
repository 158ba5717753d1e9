"""Finds out which hosts can reach which, and why not, for `raft status`.

Each node is asked to open a new connection to every other member. A node's existing connections would prove nothing,
because an idle one outlives a partition.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import closing
from functools import partial
from typing import Final

from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import ask, connect, in_parallel
from raftlog.raft.transport.close_codes import WRONG_CLUSTER, WRONG_SECRET

REQUEST: Final = "reach"
MAX_TIMEOUT: Final = 10.0  # seconds

Errors = dict[str, str]  # peer -> why connecting to that peer failed, or "" on success
# Addresses of the nodes that respond (None: this host's) -> what each of them found.
Probe = Callable[[Mapping[str, str | None]], dict[str, Errors]]

# A negative errno comes from name resolution. A local route or firewall rule causes the last three.
_NO_ROUTE: Final = (
    r"(?i)timed out|no route|is unreachable|host is down|errno -\d|invalid argument|not permitted|permission denied"
)
# A condition, the pattern of the errors that indicate the condition, and its word in the table. The first match wins.
_CAUSES: Final = (
    ("wrong_secret", rf"\(close code {WRONG_SECRET}\)$", "wrong secret"),
    ("wrong_name", rf"\(close code {WRONG_CLUSTER}\)$", "wrong cluster"),
    ("wrong_node", r"^another node: ", "wrong node"),
    ("wrong_certificate", r"(?i)certificate|\[SSL\b|TLS handshake", "TLS fails"),
    ("hangs", r"no answer", "hangs"),
    ("no_route", _NO_ROUTE, "no route"),
    ("unreachable", r"", "refused"),
)
SILENCE: Final = ("unreachable", "no_route")  # any other cause shows that a process is listening
WORDS: Final = {name: word for name, _, word in _CAUSES}


def reason_of(error: str) -> str:
    """Remove the beginning of a client's error, which only says that connecting failed."""
    return error.rpartition("cannot be reached: ")[2]


def cause_of(error: str) -> str:
    """Return the name of the condition that a connection error indicates."""
    return next(name for name, pattern, _ in _CAUSES if re.search(pattern, reason_of(error)))


def try_peers(settings: Settings, addresses: Mapping[str, str], timeout: float) -> Errors:
    """Connect to each address. This is a node's response to REQUEST."""
    timeout = min(timeout, MAX_TIMEOUT)

    def attempt(peer: str) -> str:
        try:
            with closing(connect(settings, addresses[peer], connect_timeout=timeout)) as client:
                client.connect()
        except (RaftlogError, OSError) as error:
            return reason_of(str(error)) or type(error).__name__
        return ""

    found = in_parallel(attempt, addresses, timeout + 0.5)
    return {peer: found.get(peer, "name resolution timed out") for peer in addresses}


def probe(settings: Settings, timeout: float, nodes: Mapping[str, str | None]) -> dict[str, Errors]:
    """Send REQUEST to each of the nodes. Nodes that do not respond in time are left out."""
    request = partial(ask, settings, REQUEST, {"timeout": timeout}, timeout=timeout + 1)
    return in_parallel(lambda node_id: request(target=nodes[node_id]), nodes, timeout + 2)
