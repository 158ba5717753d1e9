"""Tells callers that the `on_commit()` hooks of their calls have ended (rule: waiting for hooks).

Monitor: not needed.
"""

import threading
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

MAX_CALLS: Final = 8_192  # that are remembered. The caller of an older one waits until its own timeout


class HookWaiters:
    """Matches a worker's message with the caller's question, which arrive in either order, or never. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        # The key of a call -> the callback of its caller, or None once the hooks have ended. The oldest is first.
        self._calls: OrderedDict[bytes, Callable[[], None] | None] = OrderedDict()

    def add(self, key: bytes, done: Callable[[], None]) -> None:
        """Call `done` once the hooks of the call `key` have ended, which may be now."""
        with self._lock:
            has_ended = key in self._calls and self._calls[key] is None
            if not has_ended:
                self._remember(key, done)
        if has_ended:
            done()

    def release(self, key: bytes) -> None:
        """Record that the hooks of the call `key` have ended."""
        with self._lock:
            done = self._calls.get(key)
            self._remember(key, None)
        if done is not None:
            done()

    def _remember(self, key: bytes, done: Callable[[], None] | None) -> None:
        self._calls[key] = done
        if len(self._calls) > MAX_CALLS:
            self._calls.popitem(last=False)
