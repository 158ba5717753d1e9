"""Internal: a host's database cannot apply entries, or does not record their changes."""

from raftlog.exceptions.base import PermanentError, RaftlogError, RetryableError


class ApplyStopped(RaftlogError):
    """This node cannot apply an entry, because the command is unknown or the node is faulty. No entry is skipped."""


class UnknownEntry(ApplyStopped):
    """This node's code does not support the command, version, argument or entry type. Newer code may."""


class DatabaseNotAdopted(ApplyStopped):
    """The replicated database contains data that is not in any log. The node neither uses nor replaces the data.

    `found` describes the tables and rows."""

    def __init__(self, found: str) -> None:
        self.found = found
        super().__init__(found)

    def __str__(self) -> str:
        return f"{self.found}. To create a cluster from this data, run: manage.py raft init --adopt"


class NeedsSnapshot(ApplyStopped):
    """Entry `index` cannot be applied here as on other nodes, so the node fetches a peer's snapshot."""

    def __init__(self, index: int, reason: str) -> None:
        self.index = index
        super().__init__(index, reason)

    def __str__(self) -> str:
        return str(self.args[1])


class DatabaseReplaced(ApplyStopped, RetryableError):
    """The database was deleted, renamed, replaced or reverted while a process had the database open.

    The node continues with the database that is there now, and reapplies the missing entries."""


class ChangeFeedOff(PermanentError):
    """The change feed is disabled or missing on this host."""
