"""The holder's side of a lock: its fencing token, and how long the lock is guaranteed to be held.

Locks expire by the lock clock, which runs at most 10% faster than real time. The holder counts on its own clock, from
*before* sending the request or renewal, so the holder stops well before the lock can expire.
"""

import os
import threading
from collections.abc import Callable
from typing import Any, Final

from django.db import router, transaction

from raftlog.contrib.locks.requirements import require_app
from raftlog.contrib.locks.scope import LeaseScope
from raftlog.exceptions import LockLost, PermanentError, StaleToken
from raftlog.utils import clock

# The fraction of the ttl that the holder relies on. Log time may run 10% faster than real time (MAX_STEERING in
# raft/consensus/log_time.py), which leaves 0.909. The rest allows for clock drift between hosts.
SURE: Final = 0.85


def microseconds(seconds: float) -> int:
    return int(seconds * 1_000_000)


class Lease:
    """A held lock, as given by `with lock(…) as lease`. Thread-safe. A forked child does not inherit the lock.

    Attributes:
        name: The name of the lock.
        token: The fencing token, which increases with each holder across all hosts. Pass the token to the protected
            resource.
        ttl: The lock's time to live, in seconds.
    """

    def __init__(
        self, *, name: str, owner: str, token: int, ttl: float, sent_at: float, on_lost: Callable[[Lease], Any] | None
    ) -> None:
        self.name = name
        self.owner = owner  # the random ID of this attempt to acquire the lock
        self.token = token
        self.ttl = ttl
        self._guard = threading.Lock()  # protects the next three fields
        self._sure_until = sent_at + ttl * SURE  # by clock.monotonic(); renewed() only moves this time forward
        self._lost = ""  # why the lock was lost, which is final, or "" if no loss has been noticed
        self._on_lost = on_lost  # reset to None once the function has been called
        self._pid = os.getpid()
        self.scope: LeaseScope | None = None  # only in tests

    def __repr__(self) -> str:
        return f"<Lease {self.name!r} token {self.token}, {self.remaining:.1f} s left>"

    @property
    def remaining(self) -> float:
        """Seconds for which the lock is guaranteed to be held without another renewal, or 0.0 if the lock is lost."""
        if not self.is_mine:  # a thread of the parent may have held _guard at the fork
            return 0.0
        if self.scope is not None and self.scope.is_uncommitted:  # no other process can take this lock
            return self.ttl * SURE
        with self._guard:
            return self._remaining()

    @property
    def is_valid(self) -> bool:
        """Whether the lock is guaranteed to be held right now."""
        return self.remaining > 0

    @property
    def is_mine(self) -> bool:
        """Whether this process acquired the lock. False in a forked child, and after the test that acquired it."""
        return os.getpid() == self._pid and not self._has_test_ended()

    def _has_test_ended(self) -> bool:
        return self.scope is not None and self.scope.has_ended

    def check(self) -> None:
        """Raise `LockLost` unless the lock is guaranteed to be held right now. This check does no I/O.

        The process could be paused immediately afterwards, so a write that must never happen twice also has to check
        the token, with `guard()` or in the protected resource.
        """
        if self.is_valid:
            return
        reason = self._lost if self.is_mine else f"it belongs to process {self._pid}, from which this one was forked"
        if self._has_test_ended():
            reason = "the test that acquired it has ended"
        raise LockLost(f"the lock {self.name!r} (token {self.token}) is no longer held: {reason}. Stop its work")

    def guard(self, resource: str) -> None:
        """Call `check()` and then `locks.guard(resource, token)`, which may raise `LockLost` or `StaleToken`."""
        self.check()
        guard(resource, self.token)

    # For the renewer thread (renew.py)

    def renewed(self, sent_at: float) -> None:
        """Record that a renewal sent at `sent_at` was applied."""
        with self._guard:
            if self._remaining() > 0:
                self._sure_until = max(self._sure_until, sent_at + self.ttl * SURE)

    def lost(self, reason: str) -> None:
        """Mark the lock as lost and call `on_lost`, at most once."""
        with self._guard:
            self._lost = self._lost or reason
            on_lost, self._on_lost = self._on_lost, None
        if on_lost is not None:
            on_lost(self)

    def _remaining(self) -> float:
        """Return the seconds for which the lock is certain to be held, and mark it as lost if none are left.

        A lost lock stays lost: a late renewal changes nothing. The caller must hold `_guard`.
        """
        left = self._sure_until - clock.monotonic()
        if not self._lost and left <= 0:
            self._lost = "it was not renewed in time"
        return 0.0 if self._lost else left


def guard(resource: str, token: int) -> None:
    """Record that the holder of `token` is changing `resource`, unless a later holder already has.

    Call this function in the transaction or command that changes the resource, so that the check and the change commit
    together. The token is stored in a row, which stays locked until the transaction ends.

    Args:
        resource: A name of your choice, of up to 200 characters.
        token: The holder's fencing token.

    Raises:
        StaleToken: A newer token has been recorded. Let the exception roll back the transaction.
        PermanentError: Called outside both `atomic()` and a command, where nothing could be rolled back.
        ValueError: The name is too long.
    """
    require_app()
    from raftlog.contrib.locks.models import NAME_LENGTH, NewestToken  # models need the app registry

    if len(resource) > NAME_LENGTH:
        raise ValueError(f"resource has {len(resource)} characters; the limit is {NAME_LENGTH}: shorten it")
    alias = router.db_for_write(NewestToken)
    if not transaction.get_connection(alias).in_atomic_block:
        raise PermanentError(
            f"guard({resource!r}, …) was called outside a transaction. Move it into the atomic() block on "
            f"DATABASES[{alias!r}] that changes the resource"
        )
    newest, _ = NewestToken.objects.select_for_update().get_or_create(resource=resource, defaults={"token": token})
    if newest.token > token:
        late = f"token {token} is older than token {newest.token}, which belongs to a later holder of the lock"
        raise StaleToken(f"{resource}: {late}. Stop this work, or acquire the lock again")
    if newest.token < token:
        NewestToken.objects.filter(resource=resource).update(token=token)
