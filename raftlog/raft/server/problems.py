"""What keeps a node from working normally. Decisions read a problem's code, and only people read its text."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct


class ProblemCode(StrEnum):
    """The values are sent in a node's status. All but NO_LEADER name a condition of `raft status`."""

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


class Problem(Struct, frozen=True, omit_defaults=True):
    """`code` is a ProblemCode, or one that only a newer node knows."""

    code: str
    text: str
    fields: dict[str, str] = {}  # the values for the commands that fix it, such as a `pid`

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
