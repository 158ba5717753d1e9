"""Delays a fork until no other thread is inside SQLite or in a writing transaction.

SQLite's mutexes and part of its lock state live in process memory, which a fork copies unchanged. The child has no
thread to release them, and so would hang or find the database permanently locked. A node that is running temporarily in
this process is stopped before the fork (node/host_proposer.py).

The operating system's file locks stay with the parent, so the child closes its copies of all connections before opening
one. Otherwise, once the parent exits, another process would consider the database's shared memory file unused and
reinitialize the file while the child is using it.
"""

import logging
import threading
import weakref
from collections.abc import Callable, Iterable
from typing import Any, Final

from django.db import connections

from raftlog.backends.sqlite3 import idle_pool
from raftlog.backends.sqlite3.locks.connection_lock import fork_lock
from raftlog.backends.sqlite3.transaction.lifecycle import Transaction
from raftlog.utils import clock, forks
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.apply")

LONGEST_WAIT: Final = 30.0  # seconds
POLL_INTERVAL: Final = 0.001  # seconds

# The transactions of all open connections. DatabaseWrapper adds each, with `fork_lock` held.
transactions: weakref.WeakSet[Transaction] = weakref.WeakSet()
# The DatabaseWrappers of all threads. Each one adds itself.
wrappers: weakref.WeakSet[Any] = weakref.WeakSet()
# One thread forks at a time.
_forking = threading.Lock()
# The forking thread holds the locks of these connections until the fork is done. No other thread changes the list.
_locked_for_fork: list[Transaction] = []


def _end_transactions() -> None:
    """Wait for the other threads to finish their transactions, and prevent them from starting new ones.

    The node is still running, so these transactions can commit.
    """
    _forking.acquire()
    if _is_writing():
        return  # the other writers are waiting for this thread's write lock, so waiting for them would deadlock
    own = _own_transactions()
    with fork_lock:
        others = [
            transaction for transaction in transactions if not (transaction in own or transaction.belongs_to_node)
        ]
    _wait_for_all(others, _try_lock)


def _wait_for_all(wanted: Iterable[Transaction], condition: Callable[[Transaction], bool]) -> bool:
    """Wait until each transaction has met the condition. Return False on timeout."""
    deadline = clock.monotonic() + LONGEST_WAIT
    for transaction in wanted:
        while not condition(transaction):
            if clock.monotonic() > deadline:
                return False
            clock.sleep(POLL_INTERVAL)
    return True


def _try_lock(transaction: Transaction) -> bool:
    """Lock a connection until _after_fork(). Return False if it is in use or has a writing transaction."""
    if not transaction.lock.acquire(blocking=False):
        return False
    if transaction.write_lock.held:
        transaction.lock.release()
        return False
    _locked_for_fork.append(transaction)
    return True


def _before_fork() -> None:
    fork_lock.acquire()
    own = _own_transactions()

    def stays_outside_sqlite(transaction: Transaction) -> bool:
        # A thread that is waiting outside SQLite must take `fork_lock` to re-enter SQLite.
        return transaction.lock.is_outside_sqlite or transaction in own or _try_lock(transaction)

    if not _wait_for_all(list(transactions), stays_outside_sqlite):
        logger.warning(
            "forking while a thread has been using the database for %g s, so the child process may find it locked. "
            "Fork before threads use the database, or use the start method 'spawn'",
            LONGEST_WAIT,
            extra=log_fields("fork_beside_writer"),
        )


def _is_writing() -> bool:
    """Return whether the forking thread has a writing transaction."""
    return any(transaction.write_lock.held for transaction in _own_transactions())


def _own_transactions() -> set[Transaction]:
    """Return the transactions of the forking thread."""
    return {wrapper.connection.transaction for wrapper in _own_wrappers()}


def _own_wrappers() -> list[Any]:
    own: Any = connections.all(initialized_only=True)
    return [wrapper for wrapper in own if getattr(wrapper.connection, "transaction", None) in transactions]


def _after_fork() -> None:
    for transaction in _locked_for_fork:
        transaction.lock.release()
    _locked_for_fork.clear()
    fork_lock.release()


def _after_fork_in_child() -> None:
    if _forking.locked():  # a fork that ran no hooks, as uWSGI's, has locked nothing
        _after_fork()
        _forking.release()
    others = set(transactions) - _own_transactions()
    for transaction in others:
        transaction.connection.close_files()  # without notifying the node
    for wrapper in wrappers:  # under uWSGI, a thread other than the forking one may notice the fork first
        if getattr(wrapper.connection, "transaction", None) in others:
            wrapper.connection = None
    idle_pool.forked()
    for wrapper in _own_wrappers():
        wrapper.forked()


forks.in_write_transaction.append(_is_writing)
forks.pauses[forks.TRANSACTIONS] = forks.Pause(_end_transactions, _forking.release)
forks.pauses[forks.DATABASE] = forks.Pause(_before_fork, _after_fork)
forks.in_child(_after_fork_in_child)
