"""Acquires, renews and releases the cluster's write lock for this process (rule: cluster's write lock).

A lock lasts for as long as the process renews the lock, which a thread does in the background.
backends/sqlite3/locks/cluster_lock.py decides when a transaction needs the lock.
"""

import os
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from msgspec.structs import replace

from raftlog.client import propose
from raftlog.client.holds import is_in_transaction, open_transaction, wait_while_held
from raftlog.client.session import ANSWER_GRACE, ClientSession
from raftlog.client.waits import Wait, WaitEvent, owner
from raftlog.exceptions import NotProposed, RaftlogError
from raftlog.exceptions.database import DatabaseLocked, WriteLockLost
from raftlog.exceptions.proposals import NodeOfOtherDatabase, NodeUnavailable
from raftlog.raft.consensus.entries import proposal_key
from raftlog.raft.coordinator.messages import ClaimAnswer, ClaimStatus, WriteLockClaim
from raftlog.raft.server.ports import LONG_ENTRY
from raftlog.utils import clock, forks

RENEWED_EVERY: Final = 0.5  # seconds between renewals
TRUSTED_FOR: Final = 1.0  # seconds after a renewal until a statement must wait for the next one
MAX_REQUESTS: Final = 48  # concurrent lock requests per process; further threads wait here
RETRY_INTERVAL: Final = 0.05  # seconds between attempts to reach a node that is restarting


_is_for_commands: ContextVar[bool] = ContextVar("raftlog_claims_for_commands", default=False)
_this_thread: Final = threading.local()  # `latest` is the HeldWriteLock that it has last asked for


@contextmanager
def claiming_for_commands() -> Iterator[None]:
    """Identify the claims in this block as the command worker's (rule: fair queue)."""
    with _is_for_commands.set(True):
        yield


def despite_restart[Result](ask: Callable[[], Result], timeout: float) -> Result:
    """Call `ask` again for `timeout` seconds after it first raises NodeUnavailable."""
    gives_up_at = None
    while True:
        try:
            return ask()
        except NodeOfOtherDatabase:
            raise
        except NodeUnavailable:
            gives_up_at = gives_up_at or clock.monotonic() + timeout
            if clock.monotonic() >= gives_up_at:
                raise
        clock.sleep(RETRY_INTERVAL)


class HeldWriteLock:
    """A lock that is identified by the sequence number that its holder will propose with.

    Only the holder's thread calls the methods, except for renew().
    """

    def __init__(self, session: ClientSession, sequence: int, claim: WriteLockClaim) -> None:
        self.session = session
        self.sequence = sequence
        self.claim = claim
        # Tests may have several hosts in one process (raftlog.testing.cluster).
        self._proposer = session.proposer.of_this_thread
        self.thread = threading.current_thread()
        self._pid = os.getpid()
        self._renewed_at = 0.0
        # A single statement and a migration hold the lock without a transaction that the node could see.
        self._open_work = None if is_in_transaction() else open_transaction()
        # Why the lock was lost, or "". Once set, the reason stays.
        self.loss = ""
        # Whether the grant counts as a confirmed read. A leader that has been deposed unawares can still grant a lock.
        self.is_fresh = False
        # Whether the holder has proposed the entry that ends the lock, and whether the lock is over.
        self._is_used = self.is_released = False

    def ask(self, timeout: float) -> ClaimAnswer:
        """Ask for the lock, or renew it. Waits `timeout` seconds for other holders, again after a restart."""

        def ask_node() -> ClaimAnswer:
            if self.is_released:
                return ClaimAnswer(ClaimStatus.LOST)
            answer: ClaimAnswer = self._proposer.claim_write_lock(replace(self.claim, timeout=timeout))
            if answer.status is ClaimStatus.STOPPING:
                raise NodeUnavailable("the node is stopping")
            return answer

        asked_at = clock.monotonic()
        try:
            answer = despite_restart(ask_node, self.claim.leader_timeout)
        except RaftlogError as error:
            return ClaimAnswer(ClaimStatus.UNAVAILABLE, reason=str(error))
        if answer.status is ClaimStatus.HELD:
            # A process that was stopped while the answer was on its way must not trust that answer.
            self.claim, self._renewed_at = replace(self.claim, granted_at=answer.index), asked_at
        return answer

    def acquire(self, timeout: float) -> None:
        """Acquire the lock, waiting up to `timeout` seconds for other holders. Raises DatabaseLocked, NotProposed."""
        answer = self.ask(timeout)
        self.is_fresh = answer.is_fresh
        if answer.status is ClaimStatus.HELD:
            return
        if answer.status is ClaimStatus.UNAVAILABLE and self._proposer.is_being_applied(LONG_ENTRY, ANSWER_GRACE):
            raise locked("this host is applying a long transaction", self.claim.timeout)
        if answer.status is ClaimStatus.LOCKED:
            raise locked(answer.reason, self.claim.timeout)
        raise NotProposed(f"there is no write lock: {answer.reason}; see `manage.py raft status`")

    def renew(self) -> None:
        answer = self.ask(0.0)
        if self.is_released:
            self._proposer.release_write_lock(self.claim.key)  # the renewal may have resumed the lock
        elif answer.status is not ClaimStatus.HELD:
            self.loss = self.loss or answer.reason or "others have written since"

    def check(self) -> None:
        """Raise WriteLockLost unless the lock is still held. This waits for the node if a renewal is overdue."""
        if not self.loss and clock.monotonic() - self._renewed_at > TRUSTED_FOR:
            with Wait(WaitEvent.LEADER):
                self.renew()
        if self.loss:
            raise lost(self.loss)

    def use(self, session: ClientSession) -> int:
        """Return the sequence number for the proposal that ends the lock, or 0 to let the session choose one."""
        if self.claim.is_schema_lock or self._is_used:
            return 0
        # The claim's client session has expired, so the lock would now block its own holder.
        if session is not self.session:
            self.release()
            return 0
        self._is_used = True
        return self.sequence

    def applied(self) -> None:
        """Record that the holder's entry has been applied, which has ended an ordinary lock."""
        self.is_released |= self._is_used

    def release(self) -> None:
        was_released, self.is_released = self.is_released, True
        if self._open_work is not None:
            self._open_work.end()
        if not was_released and self._pid == os.getpid():  # after a fork, the lock is the parent's
            if not self._is_used:
                self.session.forget(self.sequence)
            self._proposer.release_write_lock(self.claim.key)


def abandon_write_lock() -> None:
    """Release this thread's lock, even if taking or releasing it was interrupted. Close its connections first."""
    if (held := vars(_this_thread).pop("latest", None)) is not None:
        held.is_released = False  # the node may not have been told
        held.release()


def lost(reason: str) -> WriteLockLost:
    return WriteLockLost(
        f"the transaction lost the cluster's write lock and was rolled back ({reason}). That happens if its process is "
        "stopped or its host is cut off for some seconds. Retry the transaction"
    )


class ClusterWriteLocks:
    """The cluster write locks that this process holds. Thread-safe."""

    def __init__(self) -> None:
        self._start_over()
        forks.in_child(self._start_over)  # the parent still has its locks
        forks.using_node.stoppers.append(self._stop_renewer)

    def _start_over(self) -> None:
        # Protects the fields below.
        self._lock = threading.Lock()
        # Each lock -> the lock's user. A connection that is dropped without being closed must not keep its lock.
        self._held: dict[HeldWriteLock, weakref.ref[object]] = {}
        # The thread that renews the locks. take() starts the thread, and the thread resets this to None when no lock is
        # held.
        self._renewer: threading.Thread | None = None
        self._stopping = threading.Event()  # wakes the renewer early
        self._asking = threading.BoundedSemaphore(MAX_REQUESTS)

    def schema_lock(self) -> HeldWriteLock | None:
        """Return the schema lock that a thread of this process holds, if any."""
        with self._lock:
            return next((each for each in self._held if each.claim.is_schema_lock and not each.is_released), None)

    def take(self, user: object, timeout: float, leader_timeout: float, *, is_schema_lock: bool) -> HeldWriteLock:
        """Take a lock for as long as `user` exists. Raises DatabaseLocked, NotProposed."""
        wait_while_held()  # before the timeout begins
        gives_up_at = clock.monotonic() + timeout
        if not self._asking.acquire(timeout=timeout):
            raise locked(f"{MAX_REQUESTS} threads of this process are waiting for the write lock", timeout)
        try:
            session = propose.lasting_session()
            sequence = session.reserve()
            key = proposal_key(session.session_id, sequence)
            claim = WriteLockClaim(
                key, owner(), timeout, leader_timeout, is_schema_lock, is_for_commands=_is_for_commands.get()
            )
            held = _this_thread.latest = HeldWriteLock(session, sequence, claim)
            if claim.is_schema_lock:  # the claim must not keep other proposals unacknowledged
                session.forget(sequence)
            try:
                held.acquire(max(gives_up_at - clock.monotonic(), 0.0))
            except BaseException:
                held.release()
                raise
        finally:
            self._asking.release()
        self._keep(held, user)
        return held

    def _keep(self, held: HeldWriteLock, user: object) -> None:
        with self._lock:
            self._held = {each: ref for each, ref in self._held.items() if not each.is_released}
            self._held[held] = weakref.ref(user)
            if self._renewer is None:
                self._renewer = threading.Thread(target=self._renew, name="raftlog-lock-renewer", daemon=True)
                self._renewer.start()

    def _stop_renewer(self) -> None:
        """Stop the renewer thread now. No lock may be held."""
        if (renewer := self._renewer) is not None:
            self._stopping.set()
            renewer.join()
            self._stopping.clear()

    def _renew(self) -> None:
        """Renew the held locks until none is left.

        This is the body of the renewer thread. Most locks end before their first renewal.
        """
        while True:
            self._stopping.wait(RENEWED_EVERY)
            with self._lock:
                self._held = {each: ref for each, ref in self._held.items() if not (each.is_released or each.loss)}
                if not self._held:
                    self._renewer = None
                    return
                held = list(self._held.items())
            for write_lock, user in held:
                if user() is None:
                    write_lock.release()
                else:
                    write_lock.renew()


def locked(reason: str, timeout: float) -> DatabaseLocked:
    return DatabaseLocked(
        f"database is locked: {reason}, and this connection waits for {timeout:g} s. Shorten that transaction, or "
        "raise OPTIONS['timeout']"
    )
