"""Events of a server, as values. The node logs and counts them, and transcripts print them.

str() of an event is its log line.
"""

from typing import ClassVar

import msgspec

from raftlog.raft.consensus.configuration import Configuration


class Event(msgspec.Struct, frozen=True):
    """Base of all events. `term` is the server's current_term when the event happened."""

    TEXT: ClassVar[str] = ""  # the log line, in which `e` is the event
    WARNS: ClassVar[bool] = False

    term: int

    @property
    def is_warning(self) -> bool:
        """Whether an operator should see the event."""
        return self.WARNS

    def __str__(self) -> str:
        return self.TEXT.format(e=self)


class BecameFollower(Event, frozen=True):
    leader_id: str = ""

    def __str__(self) -> str:
        return f"became follower in term {self.term} (leader_id={self.leader_id or 'unknown'})"


class LeaderFound(Event, frozen=True):
    """A follower learned which server leads this term."""

    TEXT = "follows {e.leader_id} in term {e.term}"
    leader_id: str = ""


class BecamePreCandidate(Event, frozen=True):
    TEXT = "became pre-candidate in term {e.term}: {e.reason}"
    reason: str = ""


class BecameCandidate(Event, frozen=True):
    TEXT = "became candidate in term {e.term} (last_log={e.last_log_term}:{e.last_log_index})"
    last_log_index: int = 0
    last_log_term: int = 0


class ElectionLost(Event, frozen=True):
    pre_vote: bool = False
    reasons: tuple[str, ...] = ()

    def __str__(self) -> str:
        kind = "pre-vote" if self.pre_vote else "election"
        return f"lost the {kind} in term {self.term}: {'; '.join(self.reasons)}"


class BecameLeader(Event, frozen=True):
    TEXT = "became leader in term {e.term} (last_log_index={e.last_log_index}, commit_index={e.commit_index})"
    last_log_index: int = 0
    commit_index: int = 0


class SteppedDown(Event, frozen=True):
    """A leader became a follower."""

    TEXT = "stepped down, now in term {e.term}: {e.reason}"
    reason: str = ""
    is_for_transfer: bool = False  # whether it was handing leadership over

    @property
    def is_warning(self) -> bool:
        return not self.is_for_transfer


class VoteGranted(Event, frozen=True):
    TEXT = "voted for {e.candidate_id} in term {e.term}"
    candidate_id: str = ""


class LogTruncated(Event, frozen=True):
    """A follower removed entries that a newer leader does not have (§5.3)."""

    TEXT = "removed the conflicting entries {e.first_index}-{e.last_index} in term {e.term}"
    first_index: int = 0
    last_index: int = 0


class RecoveryBegan(Event, frozen=True):
    """The leader learned that the disk of `node_id` has lost acknowledged data (recovery.py)."""

    TEXT = "{e.node_id} has lost acknowledged data: it neither votes nor counts until it has entry {e.barrier}"
    WARNS = True
    node_id: str = ""
    barrier: int = 0


class RecoveryEnded(Event, frozen=True):
    """This server has its leader's barrier entry, and therefore everything that the server's disk had lost."""

    TEXT = "has everything up to entry {e.barrier}, committed and durable: its log is repaired"
    barrier: int = 0


class ConfigurationChanged(Event, frozen=True):
    index: int = 0
    configuration: Configuration = Configuration()

    def __str__(self) -> str:
        members = ", ".join(self.configuration.voters)
        return f"uses the configuration at index {self.index} in term {self.term} (voters: {members})"


class IncarnationMismatch(Event, frozen=True):
    """A peer's data directory is not the one that the configuration records (rule: first election)."""

    WARNS = True
    peer: str = ""
    expected: str = ""
    found: str = ""

    def __str__(self) -> str:
        return (
            f"{self.peer} has incarnation {self.found or 'none'}, the configuration records {self.expected or 'none'}: "
            "its data directory was emptied or replaced, so its votes and acknowledgements do not count. "
            f"Run `manage.py raft replace {self.peer} ADDRESS`"
        )


class TransferStarted(Event, frozen=True):
    to: str = ""
    reason: str = ""

    def __str__(self) -> str:
        return f"hands leadership over to {self.to} in term {self.term}" + (self.reason and f": {self.reason}")


class TransferAbandoned(Event, frozen=True):
    TOO_LATE: ClassVar[str] = "did not take over leadership within an election timeout"
    REFUSED: ClassVar[str] = "reports that it is ineligible to lead"

    TEXT = "{e.to} {e.why}; still leads in term {e.term}"
    WARNS = True
    to: str = ""
    why: str = TOO_LATE


class LeaseWithheld(Event, frozen=True):
    """A follower has delayed commits, and gets no read lease until it has kept up for `seconds`."""

    TEXT = "gives {e.node_id} no read lease until it has kept up for {e.seconds:g} s, because {e.reason}"
    node_id: str = ""
    reason: str = ""
    seconds: float = 0.0


class ClockJudged(Event, frozen=True):
    """The leader noticed that the clock of `node_id` is wrong, or is right again. `reason` says by how much."""

    node_id: str = ""
    reason: str = ""

    @property
    def is_warning(self) -> bool:
        return bool(self.reason)

    def __str__(self) -> str:
        if not self.reason:
            return f"the clock of {self.node_id} is right again"
        return f"the clock of {self.node_id} is wrong: {self.reason}"


class ChangeAbandoned(Event, frozen=True):
    """The leader abandoned a membership change in which `servers` were to become voters."""

    WARNS = True
    servers: tuple[str, ...] = ()
    reason: str = ""

    def __str__(self) -> str:
        return f"abandons the promotion of {', '.join(self.servers)} in term {self.term}: {self.reason}"


class MemberMoved(Event, frozen=True):
    """A leader writes the new address of a member into the log."""

    TEXT = "writes the new address of {e.peer} into the log: {e.address}"
    peer: str = ""
    address: str = ""


class MemberLeft(Event, frozen=True):
    """A leader has nothing more to send to a server that was removed."""

    TEXT = "stops replicating to {e.peer}, which was removed"
    peer: str = ""


class TemporaryLearnerJoined(Event, frozen=True):
    TEXT = "adds the temporary learner {e.peer} at {e.address}"
    peer: str = ""
    address: str = ""


class TemporaryLearnerRemoved(Event, frozen=True):
    TEXT = "removes the temporary learner {e.peer}: {e.reason}"
    peer: str = ""
    reason: str = ""


class RemovedFromCluster(Event, frozen=True):
    """This server is not in the configuration that was committed at `index`, so it has nothing more to do."""

    TEXT = "was removed from the cluster by the configuration at index {e.index}"
    WARNS = True
    index: int = 0


class SnapshotOffered(Event, frozen=True):
    """The log of a leader begins after the entries that a peer needs, so the peer is to pull a snapshot."""

    TEXT = (
        "offers {e.peer} a snapshot: it needs entries from {e.next_index} on, the log begins at {e.first_index} "
        "(snapshot_index>={e.snapshot_index})"
    )
    peer: str = ""
    next_index: int = 0
    first_index: int = 0
    snapshot_index: int = 0


class SnapshotNeeded(Event, frozen=True):
    """A follower learned that it needs a snapshot."""

    TEXT = "needs a snapshot that holds entry {e.minimum_index}, offered by {e.peer}"
    peer: str = ""
    minimum_index: int = 0


class SnapshotRestored(Event, frozen=True):
    """A snapshot is on this server's disk.

    With `kept_log` the log continues after the snapshot; otherwise the log is reset.
    """

    index: int = 0
    kept_log: bool = True

    def __str__(self) -> str:
        how = "continues" if self.kept_log else "restarts"
        return f"restores the snapshot at index {self.index}; its log {how} there"
