"""The exceptions that several parts of raftlog share. Those of transactions are in client/exceptions.py.

The docstring of a class says what has happened, for the code that catches it. The code that raises it adds the remedy.
"""

from __future__ import annotations


class RaftlogError(Exception):
    """Base of all errors that raftlog raises."""


# propose()


class ProposalError(RaftlogError):
    """A proposal has no result."""


class NotProposed(ProposalError):
    """The proposal never entered a log. Nothing was done, and nothing will be. It is safe to try again."""


class NoLeader(NotProposed):
    """No leader could be reached in time: there is no majority, or an election is going on. Nothing was done."""


class NotLeader(NotProposed):
    """This server is not the leader. `leader_id` names the leader; "" if it is not known."""

    def __init__(self, leader_id: str = "") -> None:
        self.leader_id = leader_id
        super().__init__(f"not the leader; it is {leader_id}" if leader_id else "not the leader, and none is known")


class Overloaded(NotProposed):
    """Too many proposals wait. Nothing was done. Try again after `retry_after` seconds."""

    def __init__(self, message: str, retry_after: float = 0.1) -> None:
        self.retry_after = retry_after
        super().__init__(message)


class LeaderBusy(Overloaded):
    """The leader accepts nothing for a moment. Its disk is full, or it hands over its leadership; the text says it."""


class ConfigurationChangeRefused(NotProposed):
    """The members were not changed. The text says why: another change came first, or this one is impossible."""


class ClocksDisagree(NotProposed):
    """The log's time was not set back. No majority of the members' clocks agrees on the time."""


class PayloadTooLarge(NotProposed):
    """A command is larger than a limit. Nothing was done."""


class CommandNotSupported(NotProposed):
    """A voter does not know this command in this version, because it runs older code. Nothing was done.

    The text names these members. Try again after they have been upgraded."""


class NodeCannotApply(NotProposed):
    """This host's node has stopped before an entry that its code cannot apply. Nothing was done.

    Install the code that knows the entry, and restart the node. It has skipped nothing."""


class NodeUnavailable(NotProposed):
    """The local node cannot be reached. Is `manage.py raft run` running on this host?"""


class NodeDiverged(NotProposed):
    """This host's database differs from the majority's. Nothing was done.

    The node accepts no proposals and serves no linearizable reads. `raft status` says what to do."""


class OutcomeUnknown(ProposalError):
    """No answer came in time. The proposal may have been committed, or may be later.

    Ask for the outcome by `proposal_id`: `raftlog.outcome(proposal_id)`. It is safe to try again with the same id."""

    def __init__(self, message: str, proposal_id: str) -> None:
        self.proposal_id = proposal_id
        super().__init__(f"{message} (proposal {proposal_id}). Ask raftlog.outcome() later how the proposal ended")


class SessionExpired(ProposalError):
    """The cluster does not know the session of this proposal, or it has expired. The proposal was not applied now."""


class CommandFailed(RaftlogError):
    """The command raised an exception, alike on every node. Its changes were rolled back.

    `type_name` and `text` describe the exception."""

    def __init__(self, type_name: str, text: str) -> None:
        self.type_name = type_name
        self.text = text
        super().__init__(f"{type_name}: {text}")


class NotMigrated(RaftlogError):
    """The replicated database lacked a table or column that the command uses. Its changes were rolled back.

    Run `manage.py migrate`, then propose it again."""


class IdempotencyKeyReused(RaftlogError):
    """The idempotency key stands for another operation, or for other arguments. Nothing was done.

    Give each operation its own key. Use a key again only to repeat the same operation."""


class InsideTransaction(RaftlogError):
    """This call is impossible inside an open transaction of the replicated database. The text says what to do."""


class InvalidArguments(RaftlogError, TypeError):
    """The arguments of a command do not fit its signature, or cannot be encoded. Nothing was proposed."""


# Reading


class ReadNotConfirmed(RaftlogError):
    """No leader confirmed in time that this host's database is new enough. Nothing was read; the text says why.

    Try again, or read this host's database without the guarantee."""


class TooStale(ReadNotConfirmed):
    """This host's database is, or may be, further behind the cluster than the caller allows.

    `behind`: seconds since a leader last confirmed it to this process; math.inf if none has."""

    def __init__(self, message: str, behind: float) -> None:
        self.behind = behind
        super().__init__(message)


class ChangeFeedOff(RaftlogError):
    """This host keeps no change feed. The text says why, and what to do."""


# The core


class InvalidEntry(RaftlogError):
    """An entry or a batch of entries breaks a guarantee of its type."""


class ProtocolViolation(RaftlogError):
    """No correct server of this cluster sends such a message."""


# Storage


class StorageError(RaftlogError):
    """Base of the errors of storage."""


class StorageFailed(StorageError):
    """A write or an fsync failed. The state of the disk is unknown now, so this process must stop."""


class DiskFull(StorageError):
    """There is no room for an append. The log is unharmed. Appends can be tried again when there is room."""


class LogDamaged(StorageError):
    """The log or its metadata on disk differs from what was written. The message says where, and what to do.

    `path`, `offset` (bytes; None: the whole file), `what` and `entries` (the affected ones, in words) are its parts."""

    path = ""
    offset: int | None = None
    what = ""
    entries = ""


class LogCompacted(StorageError):
    """The log no longer holds these entries: they were compacted. A peer that lacks them fetches a snapshot."""


class LogTruncated(StorageError):
    """A truncation has removed these entries meanwhile. The reader goes by the log as it is now."""


class DirectoryInUse(StorageError):
    """Another process owns this log directory."""


class IdentityMismatch(StorageError):
    """The directory belongs to another node or another cluster than the settings say."""


class LogLost(IdentityMismatch):
    """The database has applied entries that this node's log does not hold. The node must join the cluster again.

    The log folder was emptied, or replaced by an older copy. So the node no longer knows its own promises."""


class DatabaseExchanged(IdentityMismatch):
    """The database belongs to another cluster than the log. The node can make a new one."""


# Snapshots


class SnapshotError(RaftlogError):
    """A snapshot of the database could not be made, read or installed. The text says why, and what to do."""


class SnapshotDamaged(SnapshotError):
    """The file of a snapshot differs from what was written. The message names it."""


# Transport


class TransportError(RaftlogError):
    """Base of the errors of the wire."""


class HandshakeRefused(TransportError):
    """The other side refused the connection. `code` is the WebSocket close code, `reason` its text."""

    def __init__(self, code: int, reason: str) -> None:
        self.code = code
        self.reason = reason
        super().__init__(f"{reason} (close code {code})")


class AddressInUse(TransportError):
    """Another program listens at the address of this node."""


class FrameRefused(TransportError):
    """A frame was too large, badly authenticated or not decodable. The message names the field and the limit.

    `code` is the WebSocket close code for the sender of the frame."""

    def __init__(self, message: str, code: int = 4400) -> None:
        self.code = code
        super().__init__(message)


# Apply


class ApplyStopped(RaftlogError):
    """This node cannot apply an entry: the command is unknown, or the node itself is at fault. It skips nothing."""


class UnknownEntry(ApplyStopped):
    """This node's code does not know such a command, version, argument or kind of entry. Newer code may."""


class DatabaseNotAdopted(ApplyStopped):
    """The replicated database has tables that no log holds. The node neither uses nor replaces them.

    The text names the command that makes them the first state of a cluster. `found` counts the tables and rows."""

    def __init__(self, found: str) -> None:
        self.found = found
        super().__init__(f"{found}. Make them the first state of the cluster: manage.py raft init --adopt")


class DatabaseLost(ApplyStopped):
    """The database lacks entries that neither the log nor another member has. The text says what to do."""


class NeedsSnapshot(ApplyStopped):
    """Entry `index` cannot be applied to this database as it was to the others. The node takes a snapshot of a peer."""

    def __init__(self, index: int, reason: str) -> None:
        self.index = index
        super().__init__(reason)


class DatabaseReplaced(ApplyStopped):
    """The database was deleted, renamed, replaced or set back while a process had it open.

    The node goes on with the database that it finds, and applies the missing entries again."""
