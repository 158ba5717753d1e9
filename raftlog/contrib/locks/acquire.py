"""The decisions of one attempt to hold a lock: what to propose, when to ask again, when to give up. api.py waits.

A waiter stands in the queue in the log, and keeps its place by asking again from time to time. In between, the waiter
reads the lock's rows in its host's database, which costs no entry. The rows show when the lock is handed over or free.
"""

from __future__ import annotations

import functools
import os
import random
import socket
import sys
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from raftlog import clock
from raftlog.contrib.locks.exceptions import LockNotAcquired
from raftlog.contrib.locks.fence import SURE, Fence, microseconds
from raftlog.contrib.locks.models import NAME_LENGTH, Claim
from raftlog.exceptions import NodeUnavailable, NoLeader, NotLeader, OutcomeUnknown, Overloaded

# Seconds after which a silent waiter loses its place. The next FRONT waiters to get the lock have fewer, because
# a free lock waits for them.
PATIENCE: Final = 6.0
FRONT_PATIENCE: Final = 2.0
FRONT: Final = 3
# Seconds between two looks at the rows. The first in the queue looks most often, the others up to SLOWEST times slower.
SHORTEST_LOOK, LONGEST_LOOK = 0.02, 0.05
SLOWEST: Final = 6
# After the queue has moved, a waiter looks sooner: after this long, or after this part of the time since then.
QUICKEST_LOOK: Final = 0.004
SLOWING: Final = 0.2
SHORTEST_ASK: Final = 0.2  # seconds between two proposals that are made on a guess
SHORTEST_WAIT: Final = 0.5  # seconds for an answer, also for the last one before `wait` is over
MIN_TTL, MAX_TTL = 1.0, 30 * 86_400.0  # seconds
MAX_LIMIT: Final = 10_000
MAX_SIGHTINGS: Final = 10_000

# A later attempt may succeed. Any other error is raised at once.
RETRYABLE: Final = (NoLeader, NotLeader, NodeUnavailable, Overloaded, OutcomeUnknown)

_random = random.SystemRandom()


@dataclass(frozen=True, slots=True)
class Wanted:
    """The arguments of lock() and semaphore(). Raises ValueError."""

    name: str
    ttl: float = 30.0
    wait: float | None = None
    limit: int = 1
    on_lost: Callable[[Fence], Any] | None = None
    label: str = ""

    def __post_init__(self) -> None:
        if not isinstance(self.name, str) or not 0 < len(self.name) <= NAME_LENGTH or "\0" in self.name:
            raise ValueError(f"the name of a lock is {self.name!r}; give it 1 to {NAME_LENGTH} characters, no NUL")
        if not MIN_TTL <= self.ttl <= MAX_TTL:
            raise ValueError(f"ttl of the lock {self.name!r} is {self.ttl!r} s; use {MIN_TTL:g} to {MAX_TTL:.0f}")
        if self.wait is not None and not 0 <= self.wait <= MAX_TTL:
            raise ValueError(
                f"wait of the lock {self.name!r} is {self.wait!r}; use None (for ever), 0 (not at all), or up to "
                f"{MAX_TTL:.0f} s"
            )
        if not isinstance(self.limit, int) or not 1 <= self.limit <= MAX_LIMIT:
            raise ValueError(f"limit of the semaphore {self.name!r} is {self.limit!r}; use 1 to {MAX_LIMIT}")


@functools.lru_cache(MAX_SIGHTINGS)
def first_seen(owner: str, renewed: int) -> float:
    """The clock.monotonic() of the first call with these arguments: the cache remembers it. Any thread.

    `renewed` is the index of the entry that last renewed the claim of `owner`. So each renewal gets a new time.

    Claims expire by the lock clock, which stands still while nobody leads. With one voter and no node process, that is
    nearly always. So a waiter times claims itself, and reports those that were not renewed for their whole lifetime.
    """
    return float(clock.monotonic())


os.register_at_fork(after_in_child=first_seen.cache_clear)


class Attempt:
    """One caller that wants a lock, until it holds the lock or gives up. Only that caller uses it.

    To ask is to propose `acquire`. To look is to read the claims of the lock in this host's database. All moments are
    by clock.monotonic().
    """

    def __init__(self, wanted: Wanted) -> None:
        self.wanted = wanted
        self.owner = uuid.uuid4().hex  # names this attempt in the log
        now = clock.monotonic()
        # None: it waits for ever.
        self._deadline = None if wanted.wait is None else now + wanted.wait
        # Whether it waits in the queue. False with wait=0.
        self._queues = wanted.wait is None or wanted.wait > 0
        self._ask_at = now  # when to ask, whatever the rows say. Changes: answered(), failed()
        self._asked_at = now  # when the last question ended, or else the start. Changes: answered(), failed()
        self._answer: dict[str, int] | None = None  # the last result of `acquire`, if any. Changes: answered()
        # When this waiter last asked, and got a place in the queue. None: it got none. Changes: answered().
        self._queued_at: float | None = None
        self._claims: list[Claim] = []  # in the order of the queue. Changes: look()
        self._moved_at = now  # when the holders were last seen to change, or else the start. Changes: look()
        self._failure: Exception | None = None  # failed() sets the last question's error; answered() clears it

    # Asking

    def arguments(self) -> dict[str, Any]:
        return {
            "name": self.wanted.name,
            "owner": self.owner,
            "ttl": microseconds(self.wanted.ttl),
            "patience": microseconds(self._patience()) if self._queues else 0,
            "limit": self.wanted.limit,
            "label": (self.wanted.label or default_label())[:NAME_LENGTH],
            "silent": self._silent(),
        }

    def _patience(self) -> float:
        """Seconds of silence after which it loses its place. Waiters at the front have fewer."""
        return FRONT_PATIENCE if self._ahead(self._claims) < self.wanted.limit - 1 + FRONT else PATIENCE

    def _silent(self) -> dict[str, int]:
        """The claims that were not renewed for their whole lifetime: owner -> index of the last renewal."""
        now = clock.monotonic()
        over = [
            each for each in self._claims if microseconds(now - first_seen(each.owner, each.renewed)) > each.lifetime
        ]
        return {claim.owner: claim.renewed for claim in over}

    def timeout(self) -> float | None:
        """Time limit for the answer in seconds, at most the ttl. None: the default limit of a proposal."""
        if not self._queues:
            return None
        longest = max(self.wanted.ttl * SURE, SHORTEST_WAIT)
        if self._deadline is not None:
            longest = min(longest, max(self._deadline - clock.monotonic(), SHORTEST_WAIT))
        return longest

    def answered(self, answer: dict[str, int], sent_at: float) -> Fence | None:
        """The fence, if the lock is held now. Raises LockNotAcquired when `wait` is over."""
        self._asked_at = clock.monotonic()
        self._answer, self._failure = answer, None
        if answer["token"]:
            fence = self._fence(answer["token"], sent_at)
            if fence.is_valid:
                return fence
            self._ask_at = self._asked_at  # the answer took longer than the ttl: asking again renews the lock
        else:
            self._queued_at = sent_at
            self._ask_at = self._asked_at + PATIENCE / 3
        self._give_up_if_over()
        return None

    def handed_over(self) -> Fence | None:
        """The fence, if the rows show that a release has given the lock to this attempt.

        The release came after the request to queue, so it is safe to count the ttl from that request. If a third of the
        ttl is over by now, the answer is None, and asking again renews the lock.
        """
        held = self._held()
        if held is None or self._queued_at is None or held.ttl < microseconds(self.wanted.ttl):
            return None
        fence = self._fence(held.token or 0, self._queued_at)
        return fence if fence.remaining >= self.wanted.ttl * (SURE - 1 / 3) else None

    def _held(self) -> Claim | None:
        return next((claim for claim in self._claims if claim.owner == self.owner and claim.token), None)

    def _fence(self, token: int, sent_at: float) -> Fence:
        return Fence(
            name=self.wanted.name,
            owner=self.owner,
            token=token,
            ttl=self.wanted.ttl,
            sent_at=sent_at,
            on_lost=self.wanted.on_lost,
        )

    def failed(self, error: Exception) -> None:
        """The proposal failed, or got no answer. Raises LockNotAcquired when `wait` is over; `error` if it is 0."""
        self._asked_at = clock.monotonic()
        self._ask_at = self._asked_at + SHORTEST_ASK
        if not self._queues:
            raise error
        self._failure = error
        self._give_up_if_over()

    # Waiting

    def pause(self) -> float:
        """Seconds until the next look."""
        place = 1 + self._ahead(self._claims)
        quick: float = max(QUICKEST_LOOK * place, (clock.monotonic() - self._moved_at) * SLOWING)
        return min(quick, _random.uniform(SHORTEST_LOOK, LONGEST_LOOK) * min(place, SLOWEST))

    def look(self, claims: list[Claim]) -> None:
        """Take in the claims of the lock, as this host's database has them now."""
        if {claim.owner for claim in claims if claim.token} != {claim.owner for claim in self._claims if claim.token}:
            self._moved_at = clock.monotonic()
        self._claims = claims
        for claim in claims:
            first_seen(claim.owner, claim.renewed)

    def should_ask(self) -> bool:
        """Whether the rows, or the time that has passed, are a reason to ask again. Raises LockNotAcquired."""
        self._give_up_if_over()
        now = clock.monotonic()
        if now >= self._ask_at or (self._failure is None and now >= self._asked_at + self._patience() / 3):
            return True
        if self._answer is None or self._failure is not None:
            return False
        if self._held() is not None or self._has_place(self._claims):
            return True
        # Claims may have expired since. This is a guess, because the lock clock may stand still.
        elapsed = self._answer["elapsed"] + microseconds(now - self._asked_at)
        silent = self._silent()
        alive = [claim for claim in self._claims if claim.expires_at > elapsed and claim.owner not in silent]
        return self._has_place(alive) and now - self._asked_at >= SHORTEST_ASK

    def _has_place(self, claims: list[Claim]) -> bool:
        return self._ahead(claims) < self.wanted.limit - sum(bool(claim.token) for claim in claims)

    def _ahead(self, claims: list[Claim]) -> int:
        """How many waiters stand before this attempt."""
        waiting = [claim.owner for claim in claims if not claim.token]
        return waiting.index(self.owner) if self.owner in waiting else len(waiting)

    def _give_up_if_over(self) -> None:
        if self._deadline is None or clock.monotonic() < self._deadline:
            return
        held_by = ", ".join(claim.label for claim in self._claims if claim.token)
        who = f", held by {held_by}" if held_by else ""
        why = f": {self._failure}" if self._failure else ""
        raise LockNotAcquired(
            f"the lock {self.wanted.name!r} could not be acquired within {self.wanted.wait:g} s{who}{why}. "
            "Wait longer, or see `manage.py raft locks`"
        ) from self._failure


def default_label() -> str:
    """Names the holder for people: host, program and process."""
    return f"{socket.gethostname()}: {Path(sys.argv[0]).name or 'python'} (pid {os.getpid()})"
