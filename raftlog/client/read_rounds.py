"""Batches the confirmation of reads, so that many of them share one request to the node (rule: fresh reads).

A ReadIndex request (ports.Proposer.read, dissertation §6.4) proves that this host's database contains everything that
was committed when the request was sent, but nothing about later commits. A caller therefore never joins a request that
is already in flight. The caller waits for the next one, together with everyone else who arrives in the meantime.
"""

import asyncio
import math
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple

from raftlog.client import effects, propose
from raftlog.client.answer import PendingAnswer
from raftlog.client.waits import Wait, WaitEvent
from raftlog.exceptions.database import ReadNotConfirmed, TooStale
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.raft.server.lease_page import ReadLease
from raftlog.raft.server.ports import LONG_ENTRY, Proposer
from raftlog.utils import clock, forks

ANSWER_GRACE: Final = 1.0  # seconds that a request may exceed its timeout before another one is sent
REASON_GRACE: Final = 0.3  # seconds that a caller waits beyond its timeout, so that the node can report what happened
SLOW_READ: Final = 0.2  # seconds without an answer, after which a query may run on PostgreSQL's primary instead


class Confirmed(NamedTuple):
    """This host has the rows of the log up to `up_to`, which includes everything committed by `as_of` (monotonic)."""

    up_to: int
    as_of: float


class _Request[Answer](PendingAnswer[Answer | Exception]):
    """One request to the node, and its answer. The lock of Rounds protects the fields."""

    def __init__(self) -> None:
        super().__init__()
        # When the request was sent, or 0.0 until then.
        self.as_of = 0.0
        # The latest deadline among its callers.
        self.deadline = 0.0


class Rounds[Answer](ABC):
    """One kind of request from one process to one proposer. Callers that arrive together share one. Thread-safe."""

    def __init__(self, proposer: Proposer) -> None:
        self.proposer = proposer
        # Protects the fields below. The proposer is called without this lock.
        self._lock = threading.Lock()
        # The request that is in flight, if any.
        self._in_flight: _Request[Answer] | None = None
        # The request shared by callers that arrived while another one was in flight, if any.
        self._next: _Request[Answer] | None = None

    def ask(self, timeout: float) -> PendingAnswer[Answer | Exception]:
        """Ask for a confirmation without waiting, and return the pending answer, which may turn out to be an error.

        If the node does not respond, the answer may stay pending forever.
        """
        request, is_to_send = self._join(timeout)
        if is_to_send:
            self._send(request)
        return request

    def wait(self, timeout: float, on_slow: Callable[[], None] | None = None) -> Answer:
        """Ask for a confirmation, and wait for the answer. Raises ReadNotConfirmed.

        `on_slow` is called if the answer takes long, and may end the wait by raising an exception.
        """
        with Wait(WaitEvent.READ_INDEX):
            request = self.ask(timeout)
            deadline = clock.monotonic() + timeout + REASON_GRACE
            if on_slow is not None and request.wait(min(self._time_until_slow(), timeout)) is None:
                on_slow()
            return _result(request.wait(deadline - clock.monotonic()), timeout)

    def _time_until_slow(self) -> float:
        """Return the seconds after which the wait for an answer counts as slow.

        The time runs from when the request in flight was sent, because no later one can be answered before it.
        Otherwise each query of a page would wait for SLOW_READ behind the same entry.
        """
        in_flight = self._in_flight
        return SLOW_READ if in_flight is None else in_flight.as_of + SLOW_READ - clock.monotonic()

    async def wait_async(self, timeout: float) -> Answer:
        """Ask for a confirmation, and await the answer. Raises ReadNotConfirmed."""
        request, is_to_send = self._join(timeout)
        if is_to_send:  # in a thread: sending may have to connect, which takes seconds if the node hangs
            asyncio.get_running_loop().run_in_executor(None, self._send, request)
        with Wait(WaitEvent.READ_INDEX):
            return _result(await request.wait_async(timeout + REASON_GRACE), timeout)

    def _join(self, timeout: float) -> tuple[_Request[Answer], bool]:
        """Return the next request and whether the caller must send it."""
        with self._lock:
            request = self._next = self._next or _Request()
            request.deadline = max(request.deadline, clock.monotonic() + timeout)
            if self._is_in_flight():
                return request, False
            self._begin(request)
            return request, True

    def _is_in_flight(self) -> bool:
        """Return whether a request is in flight and not overdue. Called with the lock held."""
        return self._in_flight is not None and clock.monotonic() < self._in_flight.deadline + ANSWER_GRACE

    def _begin(self, request: _Request[Answer]) -> None:
        """Mark the request as sent, so that no more callers join it. Called with the lock held."""
        self._in_flight, self._next = request, None
        request.as_of = clock.monotonic()

    def _send(self, request: _Request[Answer] | None) -> None:
        """Send the request, if any, and the following ones if the node refuses immediately."""
        while request is not None:
            try:
                self._read(max(request.deadline - request.as_of, 0.001), partial(self._answered, request))
                return
            except NodeUnavailable as error:
                request = self._end(request, not_confirmed(str(error)))

    @abstractmethod
    def _read(self, timeout: float, done: Callable[[int, str], None]) -> None:
        """Send a request to the proposer. Raises NodeUnavailable."""

    @abstractmethod
    def _answer_from(self, number: int, reason: str, as_of: float, /) -> Answer | Exception:
        """Return what the callers get for the proposer's reply to the request that was sent at `as_of`."""

    def _answered(self, request: _Request[Answer], number: int, reason: str) -> None:
        """Deliver the proposer's reply to the callers, and send the next request. This is the proposer's callback."""
        self._send(self._end(request, self._answer_from(number, reason, request.as_of)))

    def _end(self, request: _Request[Answer], answer: Answer | Exception) -> _Request[Answer] | None:
        """Deliver the answer to the callers and return the next request to send."""
        following = None
        with self._lock:
            if self._in_flight is request:  # otherwise the request was overdue, and another one was sent
                self._in_flight = None
                following = self._next
                if following is not None:
                    self._begin(following)
        request.set(answer)
        return following


class ReadRounds(Rounds[Confirmed]):
    """The read requests of one process to one proposer, which do not rely on a lease. Thread-safe."""

    def __init__(self, proposer: Proposer) -> None:
        super().__init__(proposer)
        # The newest answer, if any, for recent(). Changes: note().
        self.newest: Confirmed | None = None

    def is_alone(self) -> bool:
        """Return whether no other host can have committed anything."""
        return self.proposer.is_alone()

    def confirm(self, max_age: float, timeout: float, on_slow: Callable[[], None] | None = None) -> Confirmed:
        """Return a recent() answer, or wait() for a new one."""
        return self.recent(max_age, timeout) or self.wait(timeout, on_slow)

    def recent(self, max_age: float, timeout: float) -> Confirmed | None:
        """Return an earlier answer that is less than `max_age` seconds old, if any. Does not block.

        Past half that age, the answer is refreshed in the background, so that a steady stream of reads never waits.
        """
        if self.is_alone():
            return Confirmed(0, clock.monotonic())
        newest = self.newest
        if newest is None or (age := clock.monotonic() - newest.as_of) >= max_age:
            return None
        if age > max_age / 2:
            self.refresh(timeout)
        return newest

    def note(self, confirmed: Confirmed) -> None:
        """Remember a confirmation. If two threads race, the older one may stay, which only costs a request."""
        if (newest := self.newest) is None or confirmed.as_of > newest.as_of:
            self.newest = confirmed

    def too_stale(self, max_age: float, why: ReadNotConfirmed) -> TooStale:
        """Return the error for a read that found no recent answer and got no new one."""
        newest = self.newest
        behind = math.inf if newest is None else clock.monotonic() - newest.as_of
        since = "never to this process" if newest is None else f"{behind:.3g} s ago"
        text = f"this host's database may be more than {max_age:g} s behind: a leader last confirmed it {since}"
        return TooStale(f"{text} ({why})", behind)

    def refresh(self, timeout: float) -> None:
        """Refresh `newest` unless a request is in flight. Does not block, so an event loop may call this."""
        with self._lock:
            if self._is_in_flight():
                return
        request, is_to_send = self._join(timeout)
        if is_to_send and self.proposer.may_block():
            threading.Thread(target=self._send, args=(request,), name="raftlog-read-refresh", daemon=True).start()
        elif is_to_send:
            self._send(request)

    def _read(self, timeout: float, done: Callable[[int, str], None]) -> None:
        self.proposer.read(timeout, done)

    def _answer_from(self, index: int, reason: str, as_of: float) -> Confirmed | Exception:
        """Return and remember the confirmation of `index`.

        If `index` is 0, nothing was confirmed, so return an error with `reason` instead.
        """
        if not index:
            return not_confirmed(reason)
        confirmed = Confirmed(index, as_of)
        self.note(confirmed)
        return confirmed


class LeasedRounds(ReadRounds):
    """The requests that accept a lease. A caller that does not must never share them."""

    def __init__(self, rounds: ReadRounds) -> None:
        super().__init__(rounds.proposer)
        self._rounds = rounds

    def _read(self, timeout: float, done: Callable[[int, str], None]) -> None:
        self.proposer.read(timeout, done, accepts_lease=True)

    def note(self, confirmed: Confirmed) -> None:
        self._rounds.note(confirmed)


def not_confirmed(reason: str) -> ReadNotConfirmed:
    return ReadNotConfirmed(
        f"{reason}; nothing was read. Retry, or allow stale reads with max_staleness() or RAFTLOG['MAX_STALENESS']"
    )


def _result[Answer](answer: Answer | Exception | None, timeout: float) -> Answer:
    if answer is None:
        raise not_confirmed(f"this host's node confirmed nothing within {timeout:.3g} s")
    if isinstance(answer, Exception):
        # Each caller gets a copy, because an exception holds the traceback of whoever raises it.
        raise type(answer)(*answer.args)
    return answer


# The rounds of the process's proposer, and of a command worker that is one of its threads. Threads that race to create
# them may get one each, which costs a request.
_rounds_of = lru_cache(maxsize=2)(ReadRounds)
_leased_rounds_of = lru_cache(maxsize=2)(LeasedRounds)
# A forked child starts afresh, because the answers to pending requests go to the parent.
forks.in_child(_rounds_of.cache_clear)


def current_rounds() -> ReadRounds:
    """Return this process's ReadRounds. Raises ReadNotConfirmed if the process cannot have a node."""
    try:
        proposer: Any = propose.current_session().proposer
        # Tests may have several hosts in one process (raftlog.testing.cluster). Each confirms its own reads.
        return _rounds_of(proposer.of_this_thread)
    except NodeUnavailable as error:
        raise not_confirmed(str(error)) from error


def read_lease() -> ReadLease | None:
    """Return this host's read lease if it holds one now. See TransactionLog.read_lease()."""
    try:
        rounds = current_rounds()
    except ReadNotConfirmed:  # confirm() reports the error
        return None
    as_of, lease = clock.monotonic(), rounds.proposer.read_lease()
    if lease is not None and not lease.marks:  # max_staleness() may need that during an outage
        rounds.note(Confirmed(0, as_of))
    return lease


@forks.using_node
def confirm(
    max_age: float, timeout: float, *, accepts_lease: bool = False, on_slow: Callable[[], None] | None = None
) -> Confirmed:
    """See TransactionLog.confirm_reads(). Waits for `timeout` seconds, and longer while a long entry is applied."""
    rounds = None
    try:
        rounds = _leased_rounds_of(current_rounds()) if accepts_lease else current_rounds()
        while True:
            asked_at = clock.monotonic()
            try:
                return rounds.confirm(max_age, timeout, on_slow)
            except ReadNotConfirmed:
                has_waited = clock.monotonic() - asked_at >= timeout / 2
                if max_age or not has_waited or not rounds.proposer.is_being_applied(LONG_ENTRY, ANSWER_GRACE):
                    raise
    except ReadNotConfirmed as error:
        if isinstance(error.__cause__, propose.NodeOffLimits):
            return Confirmed(0, clock.monotonic())  # a test module that reads at import gets the local rows
        effects.note_failure(error)
        if max_age and rounds is not None:
            raise rounds.too_stale(max_age, error) from error
        raise
