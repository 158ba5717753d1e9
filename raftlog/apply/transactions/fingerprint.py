"""A table's fingerprint is one number that summarizes all its rows, in any order (rule: fingerprints).

The fingerprint is the sum of the row hashes, modulo 2**128. Apply keeps the sum current by subtracting the hash of each
old row and adding that of each new one, and a full scan verifies the sum. The functions are stateless.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from raftlog.apply.transactions.write_set import HASH_BYTES, row_hashes

MODULUS: Final = 1 << (8 * HASH_BYTES)
EMPTY: Final = bytes(HASH_BYTES)


class Remainder(NamedTuple):
    """The sum of a table's rows minus its fingerprint.

    If the table is unhashed, this is a constant for as long as `since`, an entry's index, stays the same. Otherwise
    `since` is 0 and nothing should remain.
    """

    since: int
    sum: bytes

    @property
    def is_edit(self) -> bool:
        return not self.since and self.sum != EMPTY


# For the background scan: table -> the Remainder that an entry has recorded, or (since, None) if none has yet.
type Unhashed = dict[str, tuple[int, bytes | None]]


def total_of_hashes(hashes: Iterable[bytes]) -> int:
    """Return the number that the rows with these hashes add to their table's fingerprint."""
    return sum(map(int.from_bytes, hashes))


def total_of(rows: Iterable[Sequence[Any]]) -> int:
    return total_of_hashes(row_hashes(rows))


def as_sum(total: int) -> bytes:
    """Convert a sum of row hashes to the form in which it is stored and compared."""
    return (total % MODULUS).to_bytes(HASH_BYTES, "big")


def sum_of(rows: Iterable[Sequence[Any]]) -> bytes:
    return as_sum(total_of(rows))


def add(fingerprint: bytes, difference: int) -> bytes:
    return as_sum(int.from_bytes(fingerprint, "big") + difference)
