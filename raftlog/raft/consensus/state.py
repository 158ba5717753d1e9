"""A server's roles, and the state other than its log that it must persist (Figure 2 of the Raft paper)."""

from __future__ import annotations

import enum

import msgspec


class Role(enum.Enum):
    """Figure 2's "Rules for Servers": followers, candidates, leaders; and pre-candidates (dissertation §9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre_candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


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
