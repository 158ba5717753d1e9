"""Internal: the errors of a node's log, data directory and snapshots."""

from raftlog.exceptions.base import RaftlogError


class StorageError(RaftlogError):
    """Base class of storage errors."""


class StorageFailed(StorageError):
    """A write or fsync failed, or the files are gone. The state of the disk is unknown, so this process must stop."""


class DiskFull(StorageError):
    """There is no space for an append. The log is intact, and the append can be retried once space is available."""


class LogDamaged(StorageError):
    """The log or its metadata is corrupt on disk.

    The attributes give the details: `path`, `offset` (in bytes, or None for the whole file), `what` is wrong, and a
    description of the affected `entries`."""

    path = ""
    offset: int | None = None
    what = ""
    entries = ""


class LogCompacted(StorageError):
    """The requested entries were removed by compaction. A peer that needs them fetches a snapshot instead."""


class LogTruncated(StorageError):
    """The requested entries were removed by a concurrent truncation. The reader must consult the current log."""


class DirectoryInUse(StorageError):
    """Another process owns this log directory."""


class IdentityMismatch(StorageError):
    """The directory belongs to a different node or cluster than the one in the settings."""


class LogLost(IdentityMismatch):
    """The database has applied entries that are missing from this node's log, so the node must rejoin the cluster.

    The log directory was emptied or replaced by an older copy, and the node has forgotten its votes and promises."""


class DatabaseExchanged(IdentityMismatch):
    """The database belongs to a different cluster than the log. The node can rebuild the database."""


class OtherDatabase(IdentityMismatch):
    """The log is applied to another database than the one in the settings, which is a copy or has been moved."""


class SnapshotError(RaftlogError):
    """A database snapshot could not be created, read or installed."""


class RecoveryError(RaftlogError):
    """A database could not be adopted or rebuilt, or earlier data could not be read back."""
