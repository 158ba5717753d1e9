"""Gives each key or lookup value of a table a 64-bit ID for its version, identically on every node.

Two keys with the same ID would only cause a needless conflict, about once in 2**64 pairs. The functions are stateless,
so any thread may call them. Rule: certification.
"""

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from typing import Any, Final

import msgspec

type Key = tuple[Any, ...]

_HALF: Final = 1 << 63

_encode = msgspec.msgpack.Encoder().encode
_decode_set = msgspec.msgpack.Decoder(set[int]).decode


def ids_of(keys: Iterable[Key]) -> set[int]:
    """Return the version IDs of these keys.

    Keys that differ only in a final integer get adjacent IDs, so consecutive new rows touch few pages.
    """
    return {offset(id_at_zero(key[:-1]), key[-1]) if key and type(key[-1]) is int else _hash(key) for key in keys}


def id_at_zero(start: Key) -> int:
    """Return the ID of the key that consists of `start` followed by the integer 0."""
    return _hash((*start, 0)) if start else 0


def offset(first: int, number: int) -> int:
    return (first + number + _HALF) % (2 * _HALF) - _HALF


def _hash(key: Key) -> int:
    return int.from_bytes(blake2b(_encode(key), digest_size=8).digest(), "big", signed=True)


def encode_set(keys: Iterable[Key]) -> Key:
    """Return one key that stands for all of these in a read set, in at most nine bytes each."""
    return None, _encode(sorted(ids_of(keys)))


def is_encoded_set(key: Key) -> bool:
    """Return whether `key` came from encode_set().

    No row has such a key: a primary key that could contain NULL is replaced by the rowid.
    """
    return len(key) == 2 and key[0] is None and type(key[1]) is bytes


def ids_in_portions(keys: list[Key]) -> Iterator[set[int]]:
    """Yield the IDs of keys, some of which may be from encode_set(), in portions."""
    yield ids_of(key for key in keys if not is_encoded_set(key))
    yield from (_decode_set(key[1]) for key in keys if is_encoded_set(key))
