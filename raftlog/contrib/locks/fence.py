"""The holder's side of a lock: its token, and how long the lock is surely held.

The lock expires by the lock clock, which is at most a tenth faster than real time. The holder counts by the clock of
its own machine, from *before* it sent the acquire or the renewal. So it stops well before the lock can expire.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from typing import Any, Final

from raftlog import clock
from raftlog.contrib.locks.exceptions import LockLost

# Part of the ttl that the holder counts on. The log's clock may run a tenth faster than real time (MAX_STEERING of
# consensus/log_time.py), which leaves 0.909. The rest is for machines whose clocks do not run at the same speed.
SURE: Final = 0.85


def microseconds(seconds: float) -> int:
    return int(seconds * 1_000_000)


class Fence:
    """A lock that is held. Thread-safe. In a forked child it is not held: it is the parent's."""

    def __init__(
        self, *, name: str, owner: str, token: int, ttl: float, sent_at: float, on_lost: Callable[[Fence], Any] | None
    ) -> None:
        self.name = name
        self.owner = owner  # a random id of this attempt to hold the lock
        # Grows from holder to holder, over all hosts. Hand it to the resource that the lock protects.
        self.token = token
        self.ttl = ttl  # seconds
        self._guard = threading.Lock()  # protects the next three fields
        self._sure_until = sent_at + ttl * SURE  # by clock.monotonic(); renewed() only moves it forward
        self._lost = ""  # why the lock was lost, which is final; "": not noticed. Changes: lost(), _remaining()
        self._on_lost = on_lost  # None: there is no callback, or lost() has called it
        self._pid = os.getpid()

    def __repr__(self) -> str:
        return f"<Fence {self.name!r} token {self.token}, {self.remaining:.1f} s left>"

    @property
    def remaining(self) -> float:
        """Seconds for which it is surely held without another renewal. 0.0: it is lost."""
        if not self.is_mine:  # a thread of the parent may have held _guard when it forked
            return 0.0
        with self._guard:
            return self._remaining()

    @property
    def is_valid(self) -> bool:
        return self.remaining > 0

    @property
    def is_mine(self) -> bool:
        """Whether this process acquired it. False in a forked child."""
        return os.getpid() == self._pid

    def check(self) -> None:
        """Raises LockLost if the lock is not surely held now. It only compares two numbers.

        The process may be stopped right after it. So a write that must never happen twice has to check the token, with
        guard() or in the protected resource.
        """
        if self.is_valid:
            return
        reason = self._lost if self.is_mine else f"process {self._pid} holds it, and this one is a fork of that"
        raise LockLost(f"the lock {self.name!r} (token {self.token}) is not held any more: {reason}. Stop its work")

    def guard(self, resource: str) -> None:
        """check(), and guard(resource, token): call it in the transaction that changes the resource.

        Raises LockLost, StaleToken.
        """
        from raftlog.contrib.locks.tables import guard  # its models need Django's apps, a Fence does not

        self.check()
        guard(resource, self.token)

    # For the thread that renews locks (renew.py)

    def renewed(self, sent_at: float) -> None:
        """A renewal that was sent at `sent_at` is applied."""
        with self._guard:
            if self._remaining() > 0:
                self._sure_until = max(self._sure_until, sent_at + self.ttl * SURE)

    def lost(self, reason: str) -> None:
        """It is not held any more. Calls `on_lost`, once, in the thread that renews locks."""
        with self._guard:
            self._lost = self._lost or reason
            on_lost, self._on_lost = self._on_lost, None
        if on_lost is not None:
            on_lost(self)

    def _remaining(self) -> float:
        """Called with _guard held. A lost lock stays lost: a late renewal changes nothing."""
        left = self._sure_until - clock.monotonic()
        if not self._lost and left <= 0:
            self._lost = "it was not renewed in time"
        return 0.0 if self._lost else left
