"""The leader's table of row locks (rule: row locks).

A claim names any number of rows, each shared or exclusive, and gets them all at once, when no earlier claim stands in
its way. Claims therefore never deadlock. Nodes report them together with their claims to the write lock.

The locks only make transactions take turns, and hold back no entry. They are neither renewed nor handed to the next
leader, because losing one costs no more than a retry.

The current time is passed as an argument. Monitor: held, in every method.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from typing import Final

from raftlog.consensus.entries import KEY
from raftlog.runtime.ports import Claim

HELD_FOR: Final = 1.0  # seconds after which a lock ends, because its holder may have been stopped


@dataclass(slots=True)
class RowClaim:
    claim: Claim
    node_id: str
    ends_at: float
    index: int = 0  # the end of the log when it was granted, or 0 while it waits


class RowLockTable:
    """The claims that hold rows or wait for them."""

    def __init__(self) -> None:
        self.claims: dict[bytes, RowClaim] = {}  # by key, in the order of their arrival
        self._has_changed = False  # since the last grant()

    def report(self, node_id: str, claims: Iterable[Claim], until: float) -> None:
        """Replace a node's claims. Those that wait are dropped unless the node reports them again by `until`."""
        listed = {claim.key: claim for claim in claims}
        self._drop([key for key, each in self.claims.items() if each.node_id == node_id and key not in listed])
        for key, claim in listed.items():
            if key not in self.claims and not claim.granted_at:
                self.claims[key], self._has_changed = RowClaim(claim, node_id, until), True
            elif key in self.claims and not self.claims[key].index:
                self.claims[key].ends_at = until

    def appended(self, payloads: Iterable[bytes]) -> None:
        """A lock ends with its holder's entry."""
        if self.claims:
            self._drop([payload[KEY] for payload in payloads])

    def _drop(self, keys: list[bytes]) -> None:
        for key in keys:
            self._has_changed |= self.claims.pop(key, None) is not None

    def grant(self, last_index: int, now: float) -> list[RowClaim]:
        """End the claims that have expired, and grant those whose turn it is, at the log's `last_index`."""
        self._drop([key for key, each in self.claims.items() if each.ends_at <= now])
        granted = []
        taken: dict[tuple[str, int | None], bool] = {}  # the rows of earlier claims -> whether one is exclusive
        for each in self.claims.values() if self._has_changed else ():
            is_free = True
            for row, is_exclusive in each.claim.rows:
                is_free &= row not in taken or not (is_exclusive or taken[row])
                taken[row] = is_exclusive or taken.get(row, False)
            if is_free and not each.index:
                each.index, each.ends_at = last_index, now + HELD_FOR
                granted.append(each)
        self._has_changed = False
        return granted

    def granted_at(self, key: bytes) -> int:
        """Return the index at which a claim was granted, or 0 if it holds nothing."""
        return self.claims[key].index if key in self.claims else 0

    @property
    def deadline(self) -> float:
        """When the next claim expires."""
        return min((each.ends_at for each in self.claims.values()), default=inf)
