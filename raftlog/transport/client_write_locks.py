"""The write locks of application processes. Each is released when the connection that requested it ends."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from raftlog.consensus.entries import KEY
from raftlog.runtime.server import RaftServer
from raftlog.transport.service import DeferredRequest

MAX_TIMEOUT: Final = 600.0  # seconds that a process may wait for a write lock
KEYS_KEPT: Final = 256  # how many of a client's newest write locks are released with its connection

Done = Callable[[Any], None]


class ClientWriteLocks:
    """Handles the write lock requests of clients. Thread-safe: `_lock` protects `_keys`."""

    def __init__(self, server: RaftServer) -> None:
        self._server = server
        self._lock = threading.Lock()
        # Client -> its newest keys. Older ones have been used, or their lease has expired.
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
            raise ValueError(f"timeout is {timeout}, but the limit is 0 to {MAX_TIMEOUT:g} s")
        with self._lock:
            self._keys.setdefault(client, deque(maxlen=KEYS_KEPT)).append(key)
        self._server.ask_write_lock(key, bool(arguments["schema_lock"]), timeout, done)

    def renew(self, client: object, arguments: dict[str, Any], done: Done) -> None:
        self._server.renew_write_lock(_key_of(arguments), is_schema_lock=bool(arguments["schema_lock"]))
        done(None)

    def release(self, client: object, arguments: dict[str, Any], done: Done) -> None:
        """Release a write lock that the client has not used."""
        self._server.release_write_lock(_key_of(arguments))
        done(None)

    def gone(self, client: object) -> None:
        """Release the write locks of a client whose connection has ended."""
        with self._lock:
            keys = self._keys.pop(client, ())
        for key in keys:
            self._server.release_write_lock(key)


def _key_of(arguments: dict[str, Any]) -> bytes:
    """Return the write lock's key. Raises ValueError if it is malformed."""
    key = arguments["key"]
    if not isinstance(key, bytes) or len(key) != KEY.stop - KEY.start:
        raise ValueError("a write lock needs a key of 24 bytes: the session and the sequence. This is a bug in raftlog")
    return key
