"""The requests that a node passes to the leader for its application processes: locks and keys.

A process's locks are released when that process's connection ends.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from raftlog.raft.consensus.entries import KEY
from raftlog.raft.coordinator.messages import KeyRequest, WriteLockClaim
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.transport.service import DeferredRequest

Done = Callable[[Any], None]


class LeaderRequests:
    """Handles the requests on each client's service thread. Thread-safe: `_lock` protects `_keys`."""

    def __init__(self, state: ConsensusState) -> None:
        self._state = state
        self._lock = threading.Lock()
        # Client -> the keys of the client's claims, including some that have ended.
        self._keys: dict[object, set[bytes]] = {}

    def deferred(self) -> dict[str, DeferredRequest]:
        return {
            "take_write_lock": self.claim,
            "renew_write_lock": self.claim,
            "release_write_lock": self.release,
            "allocate_keys": self.allocate,
        }

    def claim(self, client: object, arguments: dict[str, Any], done: Done) -> None:
        claim = msgspec.convert(arguments["claim"], WriteLockClaim)
        if len(claim.key) != KEY.stop - KEY.start or not (claim.timeout >= 0 and claim.leader_timeout >= 0):
            raise ValueError("a claim needs a key of 24 bytes, and times of 0 s or more. This is a bug in raftlog")
        with self._lock:
            open_claims = self._state.coordinator.claims.open
            self._keys[client] = {claim.key, *(key for key in self._keys.get(client, ()) if key in open_claims)}
        self._state.claim_write_lock(claim, done, partial(is_running, getattr(client, "pid", 0)))

    def release(self, client: object, arguments: dict[str, Any], done: Done) -> None:
        self._state.release_write_lock(bytes(arguments["key"]))
        done(None)

    def allocate(self, client: object, arguments: dict[str, Any], done: Done) -> None:
        self._state.allocate_keys(
            msgspec.convert(arguments["key_request"], KeyRequest), float(arguments["timeout"]), done
        )

    def client_gone(self, client: object) -> None:
        """Release the locks of a client whose connection has ended."""
        with self._lock:
            keys = self._keys.pop(client, set()).difference(*self._keys.values())  # the process may have reconnected
        for key in keys:
            self._state.release_write_lock(key)


def is_running(pid: int) -> bool:
    """Return whether a thread of the process is computing. Always False on systems without /proc.

    A long call that keeps the GIL, or that does not yield to gevent, stops a healthy process from renewing its lock.
    """
    try:
        stats = [path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/stat")]
    except OSError:
        return False
    return any(stat.rpartition(")")[2].split()[0] == "R" for stat in stats)
