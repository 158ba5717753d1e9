"""The waiters of one process for one lock, which share the work of waiting.

Each waiter has its own place in the lock's queue, so the order is the same as among processes. But only one of them,
the *poller*, reads the lock's rows and renews all their places. The others sleep until the rows show that it is their
turn. If the poller is held up, for example by its event loop, a waiter whose place is about to expire takes over.
"""

import threading
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from raftlog.client.answer import PendingAnswer
from raftlog.contrib.locks.acquire import QUEUE_TTL, Attempt
from raftlog.contrib.locks.models import Claim
from raftlog.utils import clock, forks

RENEWAL_INTERVAL: Final = QUEUE_TTL / 3  # seconds
# How many waiters send their first request at once. Renewals would otherwise wait behind a whole burst, so that places
# expire and their waiters make the burst longer.
JOINING: Final = 32


class LocalWaiters:
    """The waiters of this process for one lock. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # protects all fields
        self._attempts: dict[str, Attempt] = {}  # by owner, in order of arrival
        # By owner, for each waiter that has not been woken since it last read the rows.
        self._wake_ups: dict[str, PendingAnswer[bool]] = {}
        self._poller: Attempt | None = None
        self._joined: deque[PendingAnswer[bool]] = deque(maxlen=JOINING)  # for each of the latest arrivals
        self._renew_at = clock.monotonic() + RENEWAL_INTERVAL

    def is_poller(self, attempt: Attempt) -> bool:
        return attempt is self._poller

    def add(self, attempt: Attempt) -> None:
        with self._lock:
            self._attempts[attempt.owner] = attempt
            self._poller = self._poller or attempt

    def remove(self, attempt: Attempt) -> bool:
        """Remove a waiter, choose a new poller if it was the poller, and return whether any waiter is left."""
        with self._lock:
            del self._attempts[attempt.owner]
            self._wake_ups.pop(attempt.owner, None)
            if attempt is self._poller:
                self._poller = next(iter(self._attempts.values()), None)
                if self._poller is not None:
                    self._wake(self._poller.owner)
            return bool(self._attempts)

    @contextmanager
    def joining(self) -> Iterator[PendingAnswer[bool] | None]:
        """Wrap a waiter's first request, so that at most JOINING of those are sent at once.

        Yields the end of an earlier request to wait for, or None.
        """
        joined = PendingAnswer[bool]()
        with self._lock:
            earlier = self._joined[0] if len(self._joined) == JOINING else None
            self._joined.append(joined)
        try:
            yield earlier
        finally:
            joined.set(True)

    def longest_joining(self) -> float:
        """Return the longest time, in seconds, to wait for an earlier waiter's first request.

        A request that takes longer must be held up.
        """
        return QUEUE_TTL * len(self._attempts) / JOINING

    def take_over(self, attempt: Attempt) -> None:
        """Make this attempt the poller, and wake all waiters if the renewal of their places is overdue.

        Whatever holds up the poller may hold up others too, so each must then show that it still runs.
        """
        with self._lock:
            self._poller = attempt
            if clock.monotonic() > self._renew_at + RENEWAL_INTERVAL / 2:
                for owner in list(self._wake_ups):
                    self._wake(owner)

    def next_wake_up(self, attempt: Attempt) -> PendingAnswer[bool]:
        """Return a new answer that is set when this waiter is woken.

        Call this before is_poller(), so that becoming the poller in between is not missed.
        """
        with self._lock:
            self._wake_ups[attempt.owner] = PendingAnswer()
            return self._wake_ups[attempt.owner]

    def wake_due(self, claims: list[Claim]) -> None:
        """Wake each waiter that holds the lock by these rows, or may take it. The holders come first in `claims`."""
        with self._lock:
            for position, claim in enumerate(claims):
                if (attempt := self._attempts.get(claim.owner)) and (claim.token or position < attempt.wanted.limit):
                    self._wake(claim.owner)

    def places_to_renew(self) -> list[str]:
        """Return the owners whose places the caller must renew now. The poller repeats its own request instead.

        A waiter that was woken is left out. If it is held up, it must lose its place, or it would block the queue.
        """
        with self._lock:
            if (now := clock.monotonic()) < self._renew_at:
                return []
            self._renew_at = now + RENEWAL_INTERVAL
            asleep = (self._attempts[owner] for owner in self._wake_ups)
            return [each.owner for each in asleep if each.is_queued and each is not self._poller]

    def note_renewed(self, owners: list[str], sent_at: float) -> None:
        with self._lock:
            for owner in owners:
                if attempt := self._attempts.get(owner):
                    attempt.place_renewed(sent_at)

    def _wake(self, owner: str) -> None:
        if wake_up := self._wake_ups.pop(owner, None):
            wake_up.set(True)


# By name and limit, because the limit decides which rows the poller reads.
_by_lock: dict[tuple[str, int], LocalWaiters] = {}
_lock = threading.Lock()  # protects `_by_lock`


def forget_all() -> None:
    """Forget all waiters of this process, in a forked child or at the end of a test."""
    global _by_lock, _lock
    _by_lock, _lock = {}, threading.Lock()


forks.in_child(forget_all)


@contextmanager
def waiting(attempt: Attempt) -> Iterator[LocalWaiters]:
    """Make the attempt one of this process's waiters for its lock."""
    forks.notice()
    by_lock, lock, key = _by_lock, _lock, (attempt.wanted.name, attempt.wanted.limit)
    with lock:
        waiters = by_lock.setdefault(key, LocalWaiters())
        waiters.add(attempt)
    try:
        yield waiters
    finally:
        with lock:
            if not waiters.remove(attempt):
                del by_lock[key]
