"""The names and modes of the locks in the leader's lock table (rule: lock table)."""

from __future__ import annotations

import enum
from typing import Final, NamedTuple

import msgspec


class LockMode(enum.IntEnum):
    """PostgreSQL's table-level modes. Rows and advisory keys use subsets of them, as they do in PostgreSQL."""

    ACCESS_SHARE = 1
    ROW_SHARE = 2
    ROW_EXCLUSIVE = 3
    SHARE_UPDATE_EXCLUSIVE = 4
    SHARE = 5
    SHARE_ROW_EXCLUSIVE = 6
    EXCLUSIVE = 7
    ACCESS_EXCLUSIVE = 8


# By mode: the modes that it conflicts with, as a mask of `1 << mode`.
CONFLICTS: Final = tuple(
    sum(1 << int(mode) for mode in modes)
    for modes in ("", "8", "78", "5678", "45678", "34678", "345678", "2345678", "12345678")
)


class Lock(NamedTuple):
    """`table` is "" for advisory keys. `item` is "" for the table itself, and otherwise opaque."""

    table: str
    item: str
    mode: LockMode

    def describe(self) -> str:
        what = f"{self.item} of {self.table}" if self.table and self.item else self.table or self.item or "the schema"
        return f"{LockMode(self.mode).name.replace('_', ' ')} on {what}"


class LockStatus(enum.IntEnum):
    GRANTED = 0
    STALE = 1  # granted, but an entry after the request's base has changed one of the names
    BUSY = 2
    DEADLOCK = 3
    # The following only pass from a node to a LockOwner.
    PENDING = 4  # ask again
    UNKNOWN = 5  # the node does not know this owner: ask again, with all that it holds
    LOST = 6
    STOPPING = 7  # ask again when the node has restarted
    UNAVAILABLE = 8  # the node has stopped serving


class Locking(msgspec.Struct, array_like=True, frozen=True):
    """What the leader does with locks when it appends an entry.

    The locks in `needs` must be free, and unchanged since entry `base`. The entry then counts as a change to those and
    to the owner's locks, and ends the latter except for `keeps`.
    """

    owner: bytes
    # The number of the owner's last request. A repeated entry must not end the locks of a later transaction.
    number: int
    has_locks: bool
    needs: list[Lock]
    base: int
    keeps: list[Lock]
