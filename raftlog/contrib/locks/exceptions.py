"""The exceptions that locks raise."""

from raftlog.exceptions import RaftlogError


class LockError(RaftlogError):
    """Base class of lock errors. Raised directly if a lock is misused."""


class LockNotAcquired(LockError):
    """The lock could not be acquired within `timeout` seconds. The message names its holder."""


class LockLost(LockError):
    """The lock may have expired, and another process may hold it. Stop the work that it protects."""


class StaleToken(LockError):
    """A later holder of the lock has used this resource. The caller has lost the lock and must not change anything."""
