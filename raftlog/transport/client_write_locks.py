"""The write locks that application processes ask for. Each ends with the connection over which it was asked for."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from raftlog.consensus.entries import KEY
from raftlog.runtime.server import RaftServer
from raftlog.transport.service import DeferredRequest

MAX_TIMEOUT: Final = 600.0  # seconds that a process may wait for a write lock
KEYS_KEPT: Final = 256  # newest write locks of each client that end with its connection

Done = Callable[[Any], None]


class ClientWriteLocks:
    """Thread-safe: `_lock` protects `_keys`. The methods take, renew and release answer requests of clients."""

    def __init__(self, server: RaftServer) -> None:
        self._server = server
        self._lock = threading.Lock()
        # Client -> its newest keys. Older ones have been used, or their lease is over.
        self._keys: dict[object, deque[bytes]] = {}

    def deferred(self) -> dict[str, DeferredRequest]:
        return {
            "take_write_lock": self.take,
            "renew_write_lock": self.renew,
            "release_write_lock": self.release,
        }

    def take(self, client: object, arguments: dict[str, Any], done: Done) -> None:
        key = _key_of(arguments)
        timeout = float(arguments["timeout"])
        if not 0 <= timeout <= MAX_TIMEOUT:
            raise ValueError(f"timeout is {timeout}, the limit is {MAX_TIMEOUT:g} s, and the least 0: stay in between")
        with self._lock:
            self._keys.setdefault(client, deque(maxlen=KEYS_KEPT)).append(key)
        self._server.ask_write_lock(key, bool(arguments["schema_lock"]), timeout, done)

    def renew(self, client: object, arguments: dict[str, Any], done: Done) -> None:
        self._server.renew_write_lock(_key_of(arguments), is_schema_lock=bool(arguments["schema_lock"]))
        done(None)

    def release(self, client: object, arguments: dict[str, Any], done: Done) -> None:
        """The client does not need this write lock, and has not used it."""
        self._server.release_write_lock(_key_of(arguments))
        done(None)

    def gone(self, client: object) -> None:
        """The connection of this client has ended: release its write locks."""
        with self._lock:
            keys = self._keys.pop(client, ())
        for key in keys:
            self._server.release_write_lock(key)


def _key_of(arguments: dict[str, Any]) -> bytes:
    """Raises ValueError."""
    key = arguments["key"]
    if not isinstance(key, bytes) or len(key) != KEY.stop - KEY.start:
        raise ValueError("a write lock needs a key of 24 bytes: the session and the sequence. This is a bug in raftlog")
    return key
