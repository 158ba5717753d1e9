"""Acquires, renews and releases the cluster's write lock for this process's transactions.

Rules: retries, cluster's write lock.

A transaction first runs optimistically, without the lock. If it conflicts, the retry takes the lock so that it
succeeds.

Some transactions would never be retried, for example in a shell, a Celery task, a management command or a view without
the middleware. These take the lock before the first write that another entry could invalidate: an UPDATE, a DELETE, an
INSERT after reads, or an initial select_for_update(). Plain INSERTs do not need it, and neither does a single
statement, which the backend retries itself.

A schema change holds the lock exclusively across any number of transactions. This is called the schema lock.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from raftlog.client import effects, propose
from raftlog.client.session import ClientSession
from raftlog.client.transaction_log import TransactionLog
from raftlog.consensus.entries import proposal_key
from raftlog.exceptions import NotProposed, RaftlogError
from raftlog.runtime import clock, forks

RENEWED_EVERY: Final = 1.0  # seconds; below the leader's lease
MAX_ASKED: Final = 48  # concurrent lock requests per process; further threads wait here
MAX_WAIT: Final = 10.0  # seconds that a transaction waits for the lock before continuing without it
MAX_SCHEMA_LOCK_WAIT: Final = 60.0


class HeldWriteLock:
    """A granted lock, identified by the sequence number that its holder will propose with. Not thread-safe."""

    def __init__(self, session: ClientSession, sequence: int, *, is_schema_lock: bool) -> None:
        self.session = session
        self.sequence = sequence
        self.key = proposal_key(session.session_id, sequence)
        self.is_schema_lock = is_schema_lock
        # Whether the lock was released, either explicitly or by the proposal that ends it.
        self.is_used = False
        # The thread and the process that took the lock.
        self.thread = threading.current_thread()
        self.pid = os.getpid()

    def use(self, session: ClientSession) -> int:
        """Return the sequence number for the proposal that ends the lock, or 0 to let the session choose one."""
        if self.is_schema_lock or self.is_used:
            return 0
        if session is not self.session:  # its session has expired, so the lock would now block its own holder
            self.release()
            return 0
        self.is_used = True
        return self.sequence

    def keep(self) -> None:
        """Undo use(). The proposal never reached the log, so the thread still holds the lock."""
        self.is_used = False

    def release(self) -> None:
        """Release the lock, unless a proposal has already ended it."""
        if not self.is_used:
            self.is_used = True
            if not self.is_schema_lock:
                self.session.forget(self.sequence)
            self.session.proposer.release_write_lock(self.key)


class ClusterWriteLocks:
    """The cluster write locks that this process holds, at most one per thread. Thread-safe."""

    def __init__(self) -> None:
        self._start_over()
        forks.in_child(self._start_over)  # the parent still has its locks
        forks.using_node.stoppers.append(self._stop_renewer)

    def _start_over(self) -> None:
        # Protects the fields below.
        self._lock = threading.Lock()
        # Thread -> the lock that it holds.
        self._held: dict[threading.Thread, HeldWriteLock] = {}
        # The thread that renews the locks. _take() starts it, and it resets this to None when no lock is held.
        self._renewer: threading.Thread | None = None
        self._stopping = threading.Event()  # wakes the renewer early
        # Limits the threads that ask the leader at once.
        self._asking = threading.BoundedSemaphore(MAX_ASKED)

    def of_this_thread(self) -> HeldWriteLock | None:
        """Return the lock that the calling thread holds, if any. Each thread changes only its own item."""
        return self._held.get(threading.current_thread())

    @contextmanager
    def write_lock(self, timeout: float, *, is_schema_lock: bool) -> Iterator[bool]:
        """See TransactionLog.cluster_write_lock()."""
        with forks.using_node:
            if self.of_this_thread() is not None:
                yield True
                return
            held = self._take(timeout, is_schema_lock)
            try:
                yield held is not None
            finally:
                if held is not None and held.pid == os.getpid():  # after a fork, the lock is the parent's
                    with self._lock:
                        self._held.pop(held.thread, None)
                    held.release()

    def _take(self, timeout: float, is_schema_lock: bool) -> HeldWriteLock | None:
        """Request the lock from the leader. Return None on timeout or if no leader can be reached."""
        deadline = clock.monotonic() + timeout
        if not self._asking.acquire(timeout=timeout):
            return None
        try:
            session = propose.current_session()
            session.open(timeout)
            held = HeldWriteLock(session, session.reserve(), is_schema_lock=is_schema_lock)
            if is_schema_lock:  # it lasts for many proposals, and must not keep them unacknowledged
                session.forget(held.sequence)
            remaining = max(deadline - clock.monotonic(), 0.001)
            try:
                is_granted = session.proposer.take_write_lock(
                    held.key, is_schema_lock=is_schema_lock, timeout=remaining
                )
            except BaseException:
                # A reserved sequence number that is never used would eventually block all proposals of this process.
                session.forget(held.sequence)
                raise
            if not is_granted:
                held.release()
                return None
        except RaftlogError:  # no node or no leader: the commit will report it
            return None
        finally:
            self._asking.release()
        with self._lock:
            self._held[held.thread] = held
            if self._renewer is None:
                self._renewer = threading.Thread(target=self._renew, name="raftlog-lock-renewer", daemon=True)
                self._renewer.start()
        return held

    def _stop_renewer(self) -> None:
        """Stop the renewer thread now. No lock may be held."""
        if (renewer := self._renewer) is not None:
            self._stopping.set()
            renewer.join()
            self._stopping.clear()

    def _renew(self) -> None:
        """Body of the renewer thread, which ends when no lock is held. Most locks end before it renews them."""
        while True:
            self._stopping.wait(RENEWED_EVERY)
            with self._lock:
                if not self._held:
                    self._renewer = None
                    return
                held = [write_lock for write_lock in self._held.values() if not write_lock.is_used]
            for write_lock in held:
                try:
                    write_lock.session.proposer.renew_write_lock(
                        write_lock.key, is_schema_lock=write_lock.is_schema_lock
                    )
                except NotProposed:
                    continue


class TransactionWriteLock:
    """The cluster write lock as used by one connection's transactions. Not thread-safe."""

    def __init__(self, log: TransactionLog) -> None:
        self._log = log
        # Closing one of these releases the transaction's lock or the schema lock, respectively.
        self._transaction = ExitStack()
        self._schema_lock = ExitStack()
        # Whether this transaction has asked for the lock. It does not ask again, whatever the answer was.
        self._was_asked = False
        # Whether this transaction was granted the lock.
        self.is_held = False
        # Whether a schema change has requested the schema lock, even if it was not granted.
        self.has_schema_lock = False

    @property
    def is_settled(self) -> bool:
        """Whether take() would do nothing, because the lock was already requested or this log has none."""
        return self._was_asked or self.has_schema_lock or self._log.holds_write_lock

    def at_begin(self) -> None:
        """Called when an explicit transaction begins. A retry takes the lock before it reads anything."""
        if self.is_wanted(can_conflict=False):
            self.take()

    def before_write(self, *, attempt: int, can_conflict: bool) -> None:
        """Called before the first write, while the host's write lock is not held.

        Args:
            attempt: The attempt number of an autocommit statement, which the backend retries; otherwise 0.
            can_conflict: Whether another entry could invalidate what the transaction reads or writes.
        """
        if attempt > 1 or self.is_wanted(can_conflict=can_conflict and not attempt):
            self.take()

    def is_wanted(self, *, can_conflict: bool) -> bool:
        """Return whether a transaction should hold the lock for its next statement."""
        work = effects.current()
        if work is None or work.count:  # nothing would retry it
            return can_conflict
        return work.attempt > 1

    def take(self, *, is_schema_lock: bool = False) -> None:
        """Take the lock until the transaction ends. The host's write lock must not be held."""
        if not self.is_settled:
            self._was_asked = True
            wait = MAX_SCHEMA_LOCK_WAIT if is_schema_lock else MAX_WAIT
            self.is_held = self._transaction.enter_context(
                self._log.cluster_write_lock(wait, is_schema_lock=is_schema_lock)
            )

    def release(self) -> None:
        """Release the lock at the end of the transaction."""
        if self._was_asked:
            self._was_asked = self.is_held = False
            self._transaction.close()

    def lock_schema(self) -> None:
        """Take the schema lock until unlock_schema(). The host's write lock must not be held."""
        if not self.is_settled:
            self._schema_lock.enter_context(self._log.cluster_write_lock(MAX_SCHEMA_LOCK_WAIT, is_schema_lock=True))
            self.has_schema_lock = True

    def unlock_schema(self) -> None:
        """Release the schema lock at the end of a schema change."""
        self.has_schema_lock = False
        self._schema_lock.close()
