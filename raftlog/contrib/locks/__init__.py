"""Cluster-wide locks and semaphores with fencing tokens, stored in the replicated log."""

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
    """Like `lock()`, but admit up to `limit` holders (1 to 10,000) at once. All callers must pass the same limit."""
    require_app()
    # These modules import models, which cannot be loaded while Django is importing this app.
    from raftlog.contrib.locks.acquire import Wanted
    from raftlog.contrib.locks.api import LockContextManager

    return LockContextManager(Wanted(name, in_seconds(ttl), in_seconds(timeout), limit, on_lost, label))
