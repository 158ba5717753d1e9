"""Cluster-wide locks and semaphores with fencing tokens, stored in the replicated log.

A lock is a queue of rows, the *claims*, which only commands change (commands.py). The leader runs those one at a time,
so all hosts agree on the holder. A claim expires unless it is renewed, so a holder that dies frees the lock.

Suppose that a process on host A holds a lock, and A is cut off. The claim expires, and a process on B gets the lock. A
must have stopped by then, although nobody can tell it to. The holder therefore counts on its own clock, from before it
sent its last successful renewal, and treats the lock as lost well before the claim can expire (lease.py). Claims expire
by a clock that does not count the time between two leaders' terms, so a new leader whose wall clock is ahead cannot
expire them early (models.py).

The process on A can still be paused just after it has checked its lease, and write when B already holds the lock. No
lock can prevent that. Each holder therefore gets a *fencing token*, a number that is higher than those of all earlier
holders, and `guard()` refuses a write whose token is older than one that the resource has seen.
"""

from collections.abc import Callable
from datetime import timedelta
from typing import TYPE_CHECKING  # noqa: TID251

from raftlog.contrib.locks.lease import Lease, guard
from raftlog.contrib.locks.requirements import require_app
from raftlog.utils.durations import in_seconds

if TYPE_CHECKING:
    from raftlog.contrib.locks.api import LockContextManager

__all__ = ["Lease", "guard", "lock", "semaphore"]


def lock(
    name: str,
    *,
    ttl: float | timedelta = 30.0,
    timeout: float | timedelta | None = None,
    on_lost: Callable[[Lease], object] | None = None,
    label: str = "",
) -> LockContextManager:
    """Hold a cluster-wide lock for the duration of a block: `with lock("report", timeout=10) as lease:`.

    Args:
        name: 1 to 200 characters.
        ttl: Seconds until the lock is freed if its holder dies, at least 1. The lock is renewed every third of that
            time.
        timeout: Seconds to wait for the lock, first come, first served. None waits forever and 0 does not wait.
        on_lost: Called with the lease, in the renewer thread, if the lock is lost during the block.
        label: Identifies the holder in `manage.py raft locks`. Defaults to the host, program and process ID.

    Returns:
        A context manager for `with` or `async with` that gives a `Lease`. Cancelling a waiting task leaves the queue.
        Threads and tasks may share the object, and each block gets its own lease.

    Raises:
        LockNotAcquired: The lock did not become free in time.
        LockLost: The lock was lost. Raised at the end of the block, unless the block raised something else.
        PermanentError: This thread or task already holds the lock. Locks are not reentrant.
        NotProposed: The request failed. Temporary failures are raised only with `timeout=0`, and otherwise retried.
        OutcomeUnknown: The request got no answer. It is retried in the same way.
        InsideTransaction: Used inside `atomic()` or inside a command.
        ImproperlyConfigured: `raftlog.contrib.locks` is not in `INSTALLED_APPS`.
        ValueError: An argument is out of range.
    """
    return semaphore(name, 1, ttl=ttl, timeout=timeout, on_lost=on_lost, label=label)


def semaphore(
    name: str,
    limit: int,
    *,
    ttl: float | timedelta = 30.0,
    timeout: float | timedelta | None = None,
    on_lost: Callable[[Lease], object] | None = None,
    label: str = "",
) -> LockContextManager:
    """Hold one of a cluster-wide semaphore's `limit` places for the duration of a block.

    This works like `lock()`, but admits up to `limit` holders (1 to 10,000) at once. All callers must pass the same
    limit.
    """
    require_app()
    # These modules import models, which cannot be loaded while Django is importing this app.
    from raftlog.contrib.locks.acquire import Wanted
    from raftlog.contrib.locks.api import LockContextManager

    return LockContextManager(Wanted(name, in_seconds(ttl), in_seconds(timeout), limit, on_lost, label))
