"""Maps each row or lookup value to one of 65,536 version buckets, identically on every node.

The functions are stateless, so any thread may call them. Rule: certification.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final
from zlib import crc32

import msgspec

BUCKETS: Final = 65_536

_encode = msgspec.msgpack.Encoder().encode


def buckets_of(table: str, keys: Iterable[tuple[Any, ...]]) -> set[int]:
    """Return the buckets of rows in one table, based on a CRC-32 of the table name and the key.

    Keys that differ only in a final integer get adjacent buckets, so consecutive new rows touch few pages.
    """
    start = crc32(table.encode())
    return {
        (first_bucket(table, key[:-1]) + key[-1] if key and type(key[-1]) is int else crc32(_encode(key), start))
        % BUCKETS
        for key in keys
    }


def first_bucket(table: str, key: tuple[Any, ...]) -> int:
    """For keys that consist of `key` followed by an integer, return the bucket for 0, before the modulo."""
    return crc32(_encode(key), crc32(table.encode()))
