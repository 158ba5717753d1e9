"""A database connection's locks in the leader's lock table (rule: lock table).

The node holds them for as long as this process stays connected to it. A thread visits the owners that hold locks for
long, to reclaim those after a restart of the node and to release those of a connection that was dropped.
"""

from __future__ import annotations

import itertools
import os
import threading
import weakref
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from math import inf
from typing import Final, NamedTuple, Protocol

from raftlog.client import effects
from raftlog.client.exceptions import LocksLost, TransactionNotProposed
from raftlog.exceptions import RaftlogError
from raftlog.runtime import clock, forks
from raftlog.runtime.lock_messages import (
    TRUSTED_FOR,
    Acquire,
    Detect,
    Holder,
    LockReply,
    LockRequest,
    Reclaim,
    Release,
)
from raftlog.runtime.lock_modes import Lock, Locking, LockStatus
from raftlog.state_machine.metadata.sessions import this_program

__all__ = ["LockAnswer", "LockOwner", "LockService", "LockStatus"]

VISITED_EVERY: Final = 0.4  # seconds
RETRY_INTERVAL: Final = 0.05  # seconds between attempts to reach a node that is restarting


class LockAnswer(NamedTuple):
    """`reason` describes a holder or a deadlock. `is_stale`: a lock that it got has changed, even if BUSY."""

    status: LockStatus
    busy: list[Lock]
    reason: str = ""
    is_stale: bool = False


class LockService(Protocol):
    """The part of ports.Proposer that an owner needs."""

    def request_locks(self, request: LockRequest) -> LockReply: ...


# Returns the service, and the ID of the session in which this process proposes.
Connect = Callable[[], tuple[LockService, bytes]]


class _Tenure:
    """An owner from its first request until it holds nothing again. Hold `mutex` to use it."""

    def __init__(self, service: LockService, session: bytes) -> None:
        self.id = _keeper.next_id()
        self.service = service
        self.session = session
        self.mutex = threading.Lock()
        self.held: set[Lock] = set()
        self.holder = Holder()
        self.number = 0
        self.trusted_until = self.valid_until = -inf
        self.term = 0  # see Reclaim
        self.loss = ""  # why the locks were lost. Once set, it stays
        self.must_reclaim = False  # whether the node may lack a request, or all of them
        self.has_reclaimed = False  # since its last entry, which the node may then not know of
        self.is_over = False
        forks.using_node.__enter__()  # until end(), or uWSGI's master would stop the node that has its locks

    def ask(
        self, operation: Acquire | Release | None = None, timeout: float | None = None, detect: Detect | None = None
    ) -> LockReply:
        """Make one request. A node that cannot be reached counts as one that is stopping."""
        asked_at, reclaim = clock.monotonic(), None
        if self.must_reclaim:
            valid_for = max(self.valid_until - asked_at, 0.0)
            reclaim = Reclaim(self.id, self.number, list(self.held), self.holder, valid_for, self.term)
        self.has_reclaimed |= self.must_reclaim
        self.must_reclaim = True
        try:
            reply = self.service.request_locks(
                LockRequest(self.id, operation, bool(self.held), timeout, detect, reclaim)
            )
        except RaftlogError as error:
            reply = LockReply(LockStatus.STOPPING, reason=str(error))
        if reclaim and asked_at < self.valid_until < clock.monotonic() and not all(lock.table for lock in self.held):
            # The node counts from the claim's arrival, so it may have accepted one that had expired on the way.
            self.loss = self.loss or "its lease ran out while its node was restarting"
        if reply.status is LockStatus.UNKNOWN and reclaim is None:
            return self.ask(operation, timeout, detect)
        self.must_reclaim = reply.status is LockStatus.STOPPING
        if reply.status is LockStatus.LOST or (reply.status is LockStatus.UNAVAILABLE and self.held):
            self.loss = self.loss or reply.reason
        if reply.valid_for:  # a process that was stopped while the reply was on its way must not trust it
            self.valid_until, self.term = asked_at + reply.valid_for, reply.term
            self.trusted_until = asked_at + min(reply.valid_for, TRUSTED_FOR)
        return reply

    def release_all(self) -> None:
        self.held, self.must_reclaim = set(), False
        self.ask(Release(self.id, None, cancels=True))
        self.end()

    def end(self) -> None:
        was_over, self.is_over = self.is_over, True
        _keeper.tenures.pop(self, None)
        if (owner_ended := getattr(self.service, "owner_ended", None)) is not None:
            owner_ended(self.id)
        if not was_over:
            forks.using_node.__exit__()


class LockOwner:
    """The locks of one database connection, for use by its thread. They never conflict with each other.

    try_lock() and wait() raise TransactionNotProposed if there is no node or leader for `timeout` seconds, and
    LocksLost.

    Attributes:
        backend_pid: The connection's process in the local PostgreSQL server. See wait().
        spares_process: Whether its table locks let the other owners and the commands of this process pass.
        has_hung_up: Returns whether that server has ended the session, which ends the locks. Another thread calls it.
    """

    def __init__(self, connect: Connect, timeout: float) -> None:
        self.backend_pid = 0
        self.spares_process = False
        self.has_hung_up: Callable[[], bool] = bool
        self._connect = connect
        self._timeout = timeout
        self._own: _Tenure | None = None
        # The request that wait() can continue, whether it may still be queued, and whether wait() has timed out on it.
        self._request: Acquire | None = None
        self._is_open = self._has_waited = False
        self._heard_at = 0.0  # when that request was made, or a leader was last heard from

    @property
    def _tenure(self) -> _Tenure | None:
        if self._own is not None and not self._own.id.startswith(_keeper.process):  # it is the parent process's
            self._own, self._request, self._is_open = None, None, False
        return self._own

    @property
    def held(self) -> Collection[Lock]:
        """All that it has been granted, also as part of a request."""
        tenure = self._tenure
        return tenure.held if tenure is not None else frozenset()

    def try_lock(self, locks: Sequence[Lock], base: int, *, queue: bool) -> LockAnswer:
        """Take locks without waiting for another owner. Only GRANTED waits for this host to apply what is committed.

        The answer is STALE if all are held but one has changed after entry `base`. If one is busy and `queue` is true,
        the request stays queued for it and wait() continues it. Otherwise all free ones are taken.
        """
        return self._pursue(self._new_request(locks, base, queue), None, None)

    def wait(self, locks: Sequence[Lock], timeout: float, blocks: Sequence[int] = ()) -> LockAnswer:
        """Take locks in order, and wait until this host has applied all that was committed before the grant.

        After `timeout` seconds the answer is BUSY and the request stays queued. Calling this again looks for a
        deadlock, whose victim is this owner. `blocks` are the backend_pids on this host that wait for it in PostgreSQL.
        """
        request = self._request if self._tenure is not None else None
        if request is None or not (list(locks) == request.locks or (not self._is_open and self._has(request, locks))):
            request = self._new_request(locks, 0, queues=True)
        detect = Detect(request.owner, list(blocks)) if self._has_waited else None
        self._has_waited = True
        return self._pursue(request, timeout, detect)

    @staticmethod
    def _has(request: Acquire, locks: Sequence[Lock]) -> bool:
        return set(request.locks).issuperset(locks)

    def _new_request(self, locks: Sequence[Lock], base: int, queues: bool) -> Acquire:
        forks.notice()
        self.cancel()
        if (tenure := self._tenure) is None:
            try:
                tenure = self._own = _Tenure(*self._connect())
            except RaftlogError as error:
                raise _not_proposed(str(error)) from error
            _keeper.keep(tenure, self)
        tenure.number += 1
        tenure.holder = Holder(_keeper.program, self.backend_pid, tenure.session if self.spares_process else b"")
        self._request = Acquire(tenure.id, tenure.number, list(locks), base, queues, tenure.holder)
        self._is_open, self._has_waited, self._heard_at = True, False, clock.monotonic()
        return self._request

    @forks.using_node
    def _pursue(self, request: Acquire, timeout: float | None, detect: Detect | None) -> LockAnswer:
        tenure, began_at = self._own, clock.monotonic()
        assert tenure is not None
        while True:
            with tenure.mutex:
                left = None if timeout is None else max(began_at + timeout - clock.monotonic(), 0.0)
                reply = tenure.ask(request, left, detect) if not tenure.loss else LockReply(LockStatus.LOST)
                if (grant := reply.grant) is not None and grant.number == request.number:
                    tenure.held.update(grant.held(request.locks))
            if tenure.loss:
                raise _lost(tenure.loss)
            status, now, detect = reply.status, clock.monotonic(), None
            if status not in (LockStatus.STOPPING, LockStatus.UNAVAILABLE):
                self._heard_at = max(self._heard_at, now - reply.silent_for)
            is_unanswered = status in (LockStatus.PENDING, LockStatus.STOPPING) or (
                timeout and status is LockStatus.BUSY
            )
            if status is LockStatus.UNAVAILABLE or (is_unanswered and now - self._heard_at > self._timeout):
                self.cancel()
                raise _not_proposed(reply.reason or f"no leader has answered after {self._timeout:g} s")
            if status is LockStatus.STOPPING:
                clock.sleep(RETRY_INTERVAL)
            elif status is not LockStatus.PENDING:
                break
        assert grant is not None
        self._is_open = request.queues and grant.status is LockStatus.BUSY
        if status is not LockStatus.STALE and not (status is LockStatus.BUSY and (self._is_open or not grant.busy)):
            self._request = None
        self._end_if_idle()
        reason = grant.reason or (f"this host has not applied entry {grant.index}" if status is LockStatus.BUSY else "")
        return LockAnswer(status, [request.locks[position] for position in grant.busy], reason, grant.is_stale)

    def cancel(self) -> None:
        """Leave the queue. What the request has got since its last answer is released."""
        tenure, request = self._tenure, self._request
        self._request = None
        if tenure is not None and request is not None and self._is_open:
            self._is_open = False
            self._release(tenure, [lock for lock in request.locks if lock not in tenure.held], cancels=True)

    def release(self, locks: Iterable[Lock]) -> None:
        """Return once the leader has released these locks, or after a second if there is none."""
        if (tenure := self._tenure) is None or not (released := tenure.held.intersection(locks)):
            return
        request, cancels = self._request, False
        if request is not None and not released.isdisjoint(request.locks):
            released.update(lock for lock in request.locks if lock not in tenure.held)
            self._request, self._is_open, cancels = None, False, True
        self._release(tenure, list(released), cancels=cancels)

    @forks.using_node
    def _release(self, tenure: _Tenure, locks: list[Lock], *, cancels: bool) -> None:
        with tenure.mutex:
            tenure.held.difference_update(locks)
            if not tenure.held and not self._is_open:
                self._own = self._request = None
                tenure.release_all()
            elif not tenure.loss:
                tenure.ask(Release(tenure.id, locks, cancels))

    def _end_if_idle(self) -> None:
        if (tenure := self._own) is not None and not tenure.held and not self._is_open:
            self._own = self._request = None
            tenure.end()

    def check(self) -> None:
        """Raise LocksLost unless all of `held` is certainly still held. This may wait for an election."""
        tenure = self._tenure
        if tenure is None or not tenure.held:
            return
        gives_up_at = clock.monotonic() + self._timeout
        while not tenure.loss and clock.monotonic() >= tenure.trusted_until:
            with forks.using_node, tenure.mutex:
                reply = tenure.ask()
                if reply.status is not LockStatus.GRANTED and clock.monotonic() >= gives_up_at:
                    tenure.loss = reply.reason or f"no leader has answered after {self._timeout:g} s"
            if reply.status is LockStatus.STOPPING:
                clock.sleep(RETRY_INTERVAL)
        if tenure.loss:
            raise _lost(tenure.loss)

    def forget(self) -> None:
        """Release everything, also after a loss."""
        tenure = self._tenure
        self._own, self._request, self._is_open = None, None, False
        if tenure is not None:
            with forks.using_node, tenure.mutex:
                tenure.release_all()

    def locking(self, needs: Sequence[Lock], base: int, keeps: Collection[Lock]) -> Locking:
        """Return the WriteSet.locking of an entry that ends all of this owner's locks except `keeps`."""
        self.cancel()
        if (tenure := self._tenure) is None:
            return Locking(_keeper.next_id(), 0, False, list(needs), base, [])
        return Locking(tenure.id, tenure.number, True, list(needs), base, list(keeps))

    def ended(self, keeps: Collection[Lock]) -> None:
        """Record that the entry has been applied, which has ended all locks except `keeps`."""
        if (tenure := self._tenure) is None:
            return
        with tenure.mutex:
            is_known, tenure.has_reclaimed = not tenure.has_reclaimed, False
            if is_known:
                tenure.held.intersection_update(keeps)
                self._end_if_idle()
        if not is_known:
            self.release(tenure.held.difference(keeps))


def _lost(reason: str) -> LocksLost:
    return LocksLost(f"the connection has lost its locks: {reason}. Retry the transaction, and take them again")


def _not_proposed(reason: str) -> TransactionNotProposed:
    failure = TransactionNotProposed(f"nothing was done: there is no lock: {reason}; see `manage.py raft status`")
    effects.note_failure(failure)
    return failure


class _Keeper:
    """This process's tenures, and the thread that visits them. Thread-safe."""

    def __init__(self) -> None:
        self._start_over()
        forks.in_child(self._start_over)  # the parent still has its locks
        forks.using_node.stoppers.append(self._stop)

    def _start_over(self) -> None:
        self.process = os.urandom(16)
        self.program = this_program()
        self._numbers = itertools.count()
        self.tenures: dict[_Tenure, weakref.ref[LockOwner]] = {}  # each change is a single operation
        self._lock = threading.Lock()  # protects `_thread`
        self._thread: threading.Thread | None = None
        self._stopping = threading.Event()

    def next_id(self) -> bytes:
        return self.process + next(self._numbers).to_bytes(8)

    def keep(self, tenure: _Tenure, owner: LockOwner) -> None:
        self.tenures[tenure] = weakref.ref(owner)
        with self._lock:
            if self._thread is None:
                self._thread = threading.Thread(target=self._main, name="raftlog-lock-keeper", daemon=True)
                self._thread.start()

    def _stop(self) -> None:
        """End the thread now, unless locks are held."""
        if (thread := self._thread) is not None and thread is not threading.current_thread() and not self.tenures:
            self._stopping.set()
            thread.join(VISITED_EVERY)
            self._stopping.clear()

    def _main(self) -> None:
        process, earlier = self.process, self.tenures.copy()
        while True:
            self._stopping.wait(VISITED_EVERY)
            if process != self.process:  # unlike a thread, a greenlet continues in a forked child
                return
            with self._lock:
                if not self.tenures:
                    self._thread = None
                    return
            current = self.tenures.copy()
            for tenure, owner in current.items():
                if tenure in earlier and tenure.mutex.acquire(blocking=False):  # most have ended before that
                    with suppress(RaftlogError):
                        self._visit(tenure, owner())
            earlier = current

    @staticmethod
    def _visit(tenure: _Tenure, owner: LockOwner | None) -> None:
        try:
            if tenure.is_over:
                return
            if owner is None:
                tenure.release_all()
            elif not tenure.loss and owner.has_hung_up():
                tenure.loss = "the database server has ended its session"
                tenure.ask(Release(tenure.id, None, cancels=True))
            elif tenure.held and not tenure.loss:
                tenure.ask(timeout=0.0)
        finally:
            tenure.mutex.release()


_keeper: Final = _Keeper()
