"""The fingerprint of a table: one number for all its rows, whatever their order (rule: fingerprints).

It is the sum of the hashes of the rows, modulo 2**128. Apply keeps the sum current: it subtracts the hash of an old
row, and adds that of a new one. A scan of all rows proves it. The functions have no state, and take no lock.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from raftlog.state_machine.transactions.write_set import HASH_BYTES, row_hash

MODULUS: Final = 1 << (8 * HASH_BYTES)
EMPTY: Final = bytes(HASH_BYTES)


def row_number(row: Sequence[Any]) -> int:
    """The hash of a row, as the number that it adds to its table's sum."""
    return int.from_bytes(row_hash(row), "big")


def as_sum(total: int) -> bytes:
    """A sum of row numbers as it is kept and compared."""
    return (total % MODULUS).to_bytes(HASH_BYTES, "big")


def sum_of(rows: Iterable[Sequence[Any]]) -> bytes:
    return as_sum(sum(map(row_number, rows)))


def add(fingerprint: bytes, difference: int) -> bytes:
    return as_sum(int.from_bytes(fingerprint, "big") + difference)
