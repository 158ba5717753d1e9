"""A server's roles, the states of its read lease, and what it must persist beside its log (Figure 2 of the paper)."""

import enum

import msgspec


class Role(enum.Enum):
    """Figure 2's "Rules for Servers": followers, candidates, leaders; and pre-candidates (dissertation §9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre_candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class LeaseState(enum.StrEnum):
    """Whether a host holds a lease, or why it does not. docs/reference/metrics.md lists the values."""

    HELD = "held"
    DISABLED = "disabled"  # by the host's own settings, or by the settings of the leader or of a majority
    IDLE = "idle"  # the host's applications are not reading
    SLOW = "slow"  # the host has delayed commits
    BEHIND = "behind"  # the host lacks entries or its database, or has stopped serving
    SUSPENDED = "suspended"  # all leases are, while the leader or the configuration changes


class HardState(msgspec.Struct, array_like=True, frozen=True):
    """Figure 2's persistent state except the log. `voted_for` is "" if no vote was given in `current_term`.

    `recovery_id` is nonzero while this server is recovering from the loss of acknowledged data (recovery.py).
    """

    current_term: int = 0
    voted_for: str = ""
    recovery_id: int = 0


class TermRun(msgspec.Struct, array_like=True, frozen=True):
    """From `first_index` on, entries have `term`, up to the next run."""

    first_index: int
    term: int
