"""The requests about a node's log, and about the elections and applied entries that the node remembers."""

from typing import Final, NamedTuple

import msgspec

from raftlog.raft.consensus.entries import EntryBatch
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.server.node_request import NodeRequest


class LogExcerpt(msgspec.Struct, frozen=True):
    """The bounds of the whole log, and the first of the requested entries."""

    first_index: int
    last_index: int
    commit_index: int
    last_applied: int
    batch: EntryBatch | None = None  # None if the log has none of them


class ReadLog(NodeRequest[LogExcerpt], frozen=True, tag="log_read"):
    first: int
    last: int


class DescribeEntry(NodeRequest[LogBase], frozen=True, tag="describe_entry"):
    """Asks for the LogBase of a log that begins after this applied entry."""

    index: int


# The kinds of events that can explain an election.
ELECTION_CAUSES: Final = ("pre-candidate", "stepped-down", "transfer", "transfer-abandoned")


class ElectionEvent(msgspec.Struct, frozen=True):
    at: float  # Unix time
    term: int
    kind: str  # see node/history.py
    leader_id: str  # "" unless the event reveals the leader
    text: str


class ListElectionEvents(NodeRequest[list[ElectionEvent]], frozen=True, tag="elections"):
    """Asks for the election events that the node remembers, newest first."""

    count: int = 200
    terms: int = 0  # also the events that began this many of the latest terms with a leader, however old they are


class AppliedBatch(NamedTuple):
    last_index: int
    at: float  # Unix time


class AppliedOutcome(NamedTuple):
    """The fields of an Outcome that the admin shows."""

    entry_index: int
    key: bytes
    status: int
    result: bytes


class AppliedEntries(msgspec.Struct, frozen=True):
    # The first batch is the one before the requested entries, because its end shows where the next batch begins.
    moments: list[AppliedBatch]
    outcomes: list[AppliedOutcome]


class GetAppliedEntries(NodeRequest[AppliedEntries], frozen=True, tag="applied"):
    """Ask when the node has applied these entries and with which outcomes, as far as it remembers."""

    first: int
    last: int
