"""The requests that a node passes to the leader for its application processes: locks and keys.

A process's locks are released when that process's connection ends.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import msgspec

from raftlog.raft.consensus.entries import KEY
from raftlog.raft.coordinator.messages import KeyRequest, WriteLockClaim
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.transport.client_process import ClientProcess
from raftlog.raft.transport.service import ClientService, DeferredRequest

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
        process = client.process if isinstance(client, ClientService) else ClientProcess()
        self._state.claim_write_lock(claim, done, process.is_running)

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
