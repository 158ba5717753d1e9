"""The leader's queue of calls, which wait for the leader's command worker (rule: commands run once).

A call is a COMMAND payload. The payload is never appended itself. The worker runs a batch of calls in one transaction,
whose entry lists them, and applying that entry gives each call its outcome. A call leaves the queue with its outcome,
at its deadline, or when the leader changes, after which the caller's node sends the call to the new leader. A scheduled
call has no caller, and the leader's scheduler adds such a call again for as long as the call is due.

Monitor: held, in every method of CallQueue.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from raftlog.raft.consensus.entries import KEY, is_scheduled

MAX_CALLS: Final = 64  # in one batch
MAX_BYTES: Final = 1 << 20  # of the payloads in one batch. A larger call has a batch of its own


class Call(msgspec.Struct, array_like=True, frozen=True):
    """One call, and what earlier attempts at it have found."""

    payload: bytes
    deadline: float  # by this host's monotonic clock. The call is not started after this time
    # How often the call has made the worker roll back its group. Such a call gets a batch to itself.
    attempts: int = 0
    # If not empty, the call is not run again, and this failure is committed as its result.
    failure: bytes = b""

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

    def __len__(self) -> int:
        return len(self._calls)

    @property
    def has_scheduled(self) -> bool:
        return any(call.is_scheduled for call in self._calls.values())

    def add(self, payload: bytes, deadline: float, sender: str) -> None:
        key = payload[KEY]
        known = self._calls.get(key, Call(payload, deadline))
        self._calls[key] = msgspec.structs.replace(known, deadline=max(known.deadline, deadline))
        self._senders[key] = sender
        if key in self._running:
            self._resent.add(key)

    def take(self, now: float) -> list[Call]:
        """Return the calls for the worker's next batch, if any. They stay in the queue.

        Batches of scheduled calls take turns with those of callers, so that neither kind can starve the other.
        """
        for call in [call for call in self._calls.values() if call.deadline <= now]:
            self._remove(call.key)
        others = [call for call in self._calls.values() if call.is_scheduled != self._took_scheduled]
        self._took_scheduled ^= bool(others)
        batch: list[Call] = []
        size = 0
        for call in others or self._calls.values():
            size += len(call.payload)
            if batch and (len(batch) == MAX_CALLS or size > MAX_BYTES or call.attempts or batch[0].attempts):
                break
            batch.append(call)
        self._running = {call.key for call in batch}
        self._resent.clear()
        return batch

    def update(self, calls: Iterable[Call]) -> None:
        """Keep what an attempt has found out about these calls."""
        self._calls |= {call.key: call for call in calls if call.key in self._calls}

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
