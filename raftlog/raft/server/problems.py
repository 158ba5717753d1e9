"""What keeps a node from working normally. Decisions read a problem's code, and only people read its text."""

from enum import StrEnum

from msgspec import Struct


class ProblemCode(StrEnum):
    """The kinds of problem that keep a node from working normally.

    The values are sent in a node's status. All but NO_LEADER name a condition of `raft status`.
    """

    NO_LEADER = "no_leader"
    CLUSTER_REPLACED = "cluster_replaced"
    DISK_FULL = "disk_full"  # the log cannot be written
    DISK_STALLED = "disk_stalled"
    LOG_DAMAGED = "log_damaged"
    REPAIRING = "repairing"
    DIVERGED = "diverged"
    SNAPSHOT_NEEDED = "snapshot_needed"
    UNKNOWN_ENTRY = "unknown_entry"
    WRITE_LOCK_HELD = "write_lock_held"  # by a stopped process
    DATABASE_FULL = "database_full"
    DATABASE_DAMAGED = "database_damaged"
    APPLY_FAILS = "apply_fails"  # for any other reason than the four above
    OTHER = "problem"


class WarningCode(StrEnum):
    """Problems with which a node is still up. Each value names a condition of `raft status`."""

    DRAINED = "drained"
    SEPARATE_CLUSTER = "separate_cluster"
    CANNOT_JOIN = "cannot_join"
    LISTENS_ON_LOOPBACK = "listens_on_loopback"
    FORMER_RELEASE = "former_release"
    RELEASE_FAILS = "release_fails"  # likewise, because the new one does not start
    FETCHING_SNAPSHOT = "fetching_snapshot"
    MAY_DIFFER = "may_differ"  # this host's database, or that of a peer
    UNREADABLE_ROWS = "unreadable_rows"
    FAILED_ENTRY = "failed_entry"
    JOB_FAILED = "job_failed"  # a background job
    JOB_STUCK = "job_stuck"
    OTHER = "warning"
    FAILED_CALLS = "failed_calls"
    RETRYING_CALLS = "retrying_calls"
    OVERDUE_CALLS = "overdue_calls"
    SCHEDULE_SUSPENDED = "schedule_suspended"
    SCHEDULE_HELD_BACK = "schedule_held_back"
    SLOW_COMMAND = "slow_command"  # it fills the queue of calls, or was blocked
    DATABASES_DIFFER = "databases_differ"
    DRILL = "drill"


class FailureGroup(Struct, frozen=True):
    """Failures of one kind, such as those of one task. If either field grows, there is a new one."""

    count: int = 1
    latest: float = 0.0  # Unix time


class Problem(Struct, frozen=True, omit_defaults=True):
    """A problem or warning in a node's status.

    `code` is a ProblemCode or a WarningCode, or one that only a newer node knows.
    """

    code: str
    text: str
    fields: dict[str, str] = {}  # the values for the commands that fix it, such as a `pid`, or the `peer` it is about
    failures: dict[str, FailureGroup] = {}  # as in Found

    def __str__(self) -> str:
        return self.text

    @property
    def is_full_disk(self) -> bool:
        return self.code in (ProblemCode.DISK_FULL, ProblemCode.DATABASE_FULL)

    @property
    def blocks_apply(self) -> bool:
        return self.code in (
            ProblemCode.UNKNOWN_ENTRY,
            ProblemCode.WRITE_LOCK_HELD,
            ProblemCode.DATABASE_FULL,
            ProblemCode.DATABASE_DAMAGED,
            ProblemCode.APPLY_FAILS,
        )
