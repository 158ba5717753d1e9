"""The leader's queue of calls, which wait for the leader's command worker (rule: commands run once).

A call is a COMMAND payload. The payload is never appended itself. The worker runs a batch of calls in one transaction,
whose entry lists them, and applying that entry gives each call its outcome. A call leaves the queue with its outcome,
at its deadline, or when the leader changes, after which the caller's node sends the call to the new leader. A scheduled
call has no caller, and the leader's scheduler adds such a call again for as long as the call is due.

Monitor: held, in every method of CallQueue.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import Final

import msgspec

from raftlog.raft.consensus.entries import KEY, is_scheduled

MAX_CALLS: Final = 64  # in one batch
MAX_BYTES: Final = 1 << 20  # of the payloads in one batch. A larger call has a batch of its own
# Seconds before its deadline at which a blocked call fails, so that the failure reaches the caller in time. A short
# timeout has a margin of a third.
GIVE_UP_MARGIN: Final = 1.0
BLOCKED_PAUSE: Final = 0.25  # seconds for which the other calls have the worker, after one has waited in vain


class Call(msgspec.Struct, array_like=True, frozen=True):
    """One call, and what earlier attempts at it have found."""

    payload: bytes
    deadline: float  # by this host's monotonic clock. The call is not started after this time
    # How often the call has made the worker roll back its group. Such a call gets a batch to itself.
    attempts: int = 0
    # If not empty, the call is not run again, and this failure is committed as its result.
    failure: bytes = b""
    blocker: str = ""  # the transaction whose lock has ended the latest attempt, if any (rule: blocked calls)
    arrived_at: float = 0.0  # by this host's monotonic clock

    @property
    def give_up_at(self) -> float:
        return self.deadline - min(GIVE_UP_MARGIN, (self.deadline - self.arrived_at) / 3)

    def must_give_up(self, now: float) -> bool:
        return bool(self.blocker) and now >= self.give_up_at

    @property
    def key(self) -> bytes:
        return self.payload[KEY]

    @property
    def is_scheduled(self) -> bool:
        return is_scheduled(self.payload)


class CallBatch(msgspec.Struct, array_like=True, frozen=True):
    """Calls in order of arrival, with the leader's term and log time, which were read after the calls had arrived."""

    term: int
    log_time: int
    calls: list[Call]
    wait_until: float = inf  # the monotonic time beyond which the first call may not wait for a lock


class CallQueue:
    """The calls that have no outcome yet, including the ones that the worker is running."""

    def __init__(self) -> None:
        self._calls: dict[bytes, Call] = {}  # by key, in order of arrival
        self._senders: dict[bytes, str] = {}  # key -> the peer that has forwarded the call, or "" for this node
        self._running: set[bytes] = set()  # the keys of the last batch
        # Calls that were sent again while they ran. Their sender may have applied their entry before sending them
        # again.
        self._resent: set[bytes] = set()
        self._took_scheduled = False  # whether the last batch had scheduled calls
        self._paused_until = -inf  # until then, no call waits for a lock, and blocked calls are not tried again
        self._may_wait = b""  # the key of the last batch's call that may wait for a lock, if any

    def __len__(self) -> int:
        return len(self._calls)

    @property
    def has_scheduled(self) -> bool:
        """Whether a scheduled call is waiting for the worker, and not for a lock."""
        return any(call.is_scheduled and not call.blocker for call in self._calls.values())

    def blocked(self) -> list[Call]:
        return [call for call in self._calls.values() if call.blocker]

    def add(self, payload: bytes, deadline: float, sender: str, now: float) -> None:
        key = payload[KEY]
        known = self._calls.get(key, Call(payload, deadline, arrived_at=now))
        self._calls[key] = msgspec.structs.replace(known, deadline=max(known.deadline, deadline))
        self._senders[key] = sender
        if key in self._running:
            self._resent.add(key)

    def take(self, now: float) -> list[Call]:
        """Return the calls for the worker's next batch, if any. They stay in the queue."""
        for call in [call for call in self._calls.values() if call.deadline <= now]:
            self._remove(call.key)
        batch: list[Call] = []
        size = 0
        for call in self._candidates(now):
            size += len(call.payload)
            if batch and (len(batch) == MAX_CALLS or size > MAX_BYTES or call.attempts or batch[0].attempts):
                break
            batch.append(call)
        self._running = {call.key for call in batch}
        self._resent.clear()
        self._may_wait = batch[0].key if batch and now >= self._paused_until else b""
        return batch

    def _candidates(self, now: float) -> list[Call]:
        """Batches of scheduled calls take turns with those of callers, so that neither kind can starve the other."""
        blocked = self.blocked()
        if giving_up := [call for call in blocked if call.must_give_up(now)]:
            return giving_up
        free = [call for call in self._calls.values() if not call.blocker]
        ready = free if now < self._paused_until else blocked + free
        others = [call for call in ready if call.is_scheduled != self._took_scheduled]
        self._took_scheduled ^= bool(others)
        return others or ready

    def wait_until(self) -> float:
        """Return CallBatch.wait_until for the last batch. No call may miss its deadline because another waits."""
        return min(call.give_up_at for call in self._calls.values()) if self._may_wait else 0.0

    def next_retry(self) -> float:
        """Return the time from which take() returns a blocked call, or inf."""
        return min((min(call.give_up_at, self._paused_until) for call in self.blocked()), default=inf)

    def update(self, calls: Iterable[Call], now: float) -> None:
        """Keep what an attempt has found out about these calls."""
        for call in calls:
            if call.key not in self._calls:
                continue
            self._calls[call.key] = call
            if call.blocker and call.key == self._may_wait:
                self._pause(call.blocker, now)

    def _pause(self, blocker: str, now: float) -> None:
        """After a wait in vain, let the free calls run, and then the ones that have another blocker."""
        self._paused_until = now + BLOCKED_PAUSE
        for call in self.blocked():
            if call.blocker == blocker:
                self._calls[call.key] = self._calls.pop(call.key)

    def waiting_peers(self) -> set[str]:
        """Return the peers whose callers wait for the entry of the last batch."""
        return {self._senders[key] for key in self._running} - {""}

    def answered(self, keys: Iterable[bytes]) -> None:
        """Remove the calls whose outcomes this node has applied. One that was resent is answered once more."""
        for key in keys:
            if key in self._calls and key not in self._resent:
                self._remove(key)

    def remove_scheduled(self) -> None:
        for call in [call for call in self._calls.values() if call.is_scheduled]:
            self._remove(call.key)

    def clear(self) -> None:
        for key in list(self._calls):
            self._remove(key)

    def _remove(self, key: bytes) -> None:
        del self._calls[key], self._senders[key]
        self._running.discard(key)
        self._resent.discard(key)
