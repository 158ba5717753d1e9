"""What this host has learned by applying a transaction. Only the report's `result` is identical on every node."""

from dataclasses import dataclass, field

from raftlog.apply.metadata.changes import Group
from raftlog.apply.transactions.results import ApplyResult, ApplyStatus, Unexplained
from raftlog.apply.transactions.write_set import HAS_REPLAYS, WriteSet
from raftlog.exceptions.consensus import MalformedEntry


@dataclass(slots=True)
class ApplyReport:
    """Returned by BaseApplier.apply()."""

    result: ApplyResult
    # Why the entry was rejected or gave other rows than on its origin, unless another entry since its base explains
    # that. This database, or the one where the transaction ran, then doesn't match the log.
    unexplained: Unexplained | None = None
    has_origin: bool = False  # whether PostgreSQL's primary has run the transaction
    has_replays: bool = False  # whether the entry has a large statement, whose result the other hosts must confirm
    # These two are empty unless the entry was applied.
    differences: bytes = b""  # see running_hash.encode_differences()
    changes: list[Group] = field(default_factory=list)  # for the change feed

    @classmethod
    def of(cls, write_set: WriteSet, result: ApplyResult, unexplained: Unexplained | None = None) -> ApplyReport:
        has_replays = bool(write_set.flags & HAS_REPLAYS)
        return cls(result, unexplained, has_origin=write_set.origin is not None, has_replays=has_replays)

    @classmethod
    def malformed(cls, error: MalformedEntry, *, has_origin: bool = False, is_certain: bool = True) -> ApplyReport:
        """Report an entry that cannot be applied. If that `is_certain`, no host has to ask the others."""
        unexplained = None if is_certain else Unexplained("", None, str(error), is_refusal=True)
        return cls(ApplyResult(ApplyStatus.REFUSED, f"DatabaseError: {error}"), unexplained, has_origin=has_origin)
