"""Finds out which hosts can reach which, and why not, for `raft status`.

Each node is asked to open a new connection to every other member. Its existing connections would prove nothing, because
an idle one outlives a partition.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from functools import partial
from typing import Any, Final

from raftlog.cluster.ask import ask, connect
from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.runtime import clock
from raftlog.transport.close_codes import WRONG_CLUSTER, WRONG_SECRET

REQUEST: Final = "reach"
MAX_TIMEOUT: Final = 10.0  # seconds

Errors = dict[str, str]  # peer -> why connecting to it failed, or "" if it succeeded
# Addresses of the nodes that respond (None: this host's) -> what each of them found.
Probe = Callable[[Mapping[str, str | None]], dict[str, Errors]]

# A negative errno comes from name resolution. A local route or firewall rule causes the last three.
_NO_ROUTE: Final = (
    r"(?i)timed out|no route|is unreachable|host is down|errno -\d|invalid argument|not permitted|permission denied"
)
# A condition, the pattern of the errors that indicate it, and its word in the table. The first match wins.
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

    def attempt(address: str) -> str:
        try:
            with closing(connect(settings, address, connect_timeout=timeout)) as client:
                client.connect()
        except (RaftlogError, OSError) as error:
            return reason_of(str(error)) or type(error).__name__
        return ""

    found = in_parallel({peer: partial(attempt, address) for peer, address in addresses.items()}, timeout + 0.5)
    return {peer: found.get(peer, "name resolution timed out") for peer in addresses}


def probe(settings: Settings, timeout: float, nodes: Mapping[str, str | None]) -> dict[str, Errors]:
    """Send REQUEST to each of the nodes. Those that do not respond in time are left out."""
    request = partial(ask, settings, REQUEST, {"timeout": timeout}, timeout=timeout + 1)
    return in_parallel({node_id: partial(request, target=target) for node_id, target in nodes.items()}, timeout + 2)


def in_parallel(calls: Mapping[str, Callable[[], Any]], timeout: float) -> dict[str, Any]:
    """Return the results that arrive in time. The threads are daemons, because name resolution has no time limit."""
    results: dict[str, Any] = {}

    def run(name: str) -> None:
        with suppress(RaftlogError, OSError):
            results[name] = calls[name]()

    threads = [threading.Thread(target=run, args=[name], name=f"raftlog-reach-{name}", daemon=True) for name in calls]
    deadline = clock.monotonic() + timeout
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0.0, deadline - clock.monotonic()))
    return dict(results)
