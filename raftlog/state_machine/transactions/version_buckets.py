"""Slots: into which of 65,536 marks a row falls, or a value by which rows are looked up. Every node computes the same.

The functions have no state, so any thread may call them. Rule: certification.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final
from zlib import crc32

import msgspec

BUCKETS: Final = 65_536

_encode = msgspec.msgpack.Encoder().encode


def buckets_of(table: str, keys: Iterable[tuple[Any, ...]]) -> set[int]:
    """The slots of rows of one table, by a CRC-32 of its name and the key.

    Keys that differ only in a last integer get neighbouring slots. So new rows in a sequence touch few pages.
    """
    start = crc32(table.encode())
    return {
        (first_bucket(table, key[:-1]) + key[-1] if key and type(key[-1]) is int else crc32(_encode(key), start))
        % BUCKETS
        for key in keys
    }


def first_bucket(table: str, key: tuple[Any, ...]) -> int:
    """For keys that consist of `key` and an integer: the slot of the integer 0, before the modulo."""
    return crc32(_encode(key), crc32(table.encode()))
