"""Internal: entries and messages that break the rules of the protocol."""

from raftlog.exceptions.base import RaftlogError


class InvalidEntry(RaftlogError):
    """An entry or a batch of entries violates an invariant of its type."""


class MalformedEntry(InvalidEntry):
    """A client's entry that no release of raftlog can apply, so that it fails on every host."""


class ProtocolViolation(RaftlogError):
    """A peer sent a message that no correct member of this cluster would send."""
