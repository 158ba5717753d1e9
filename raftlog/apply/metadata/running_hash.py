"""The running hash: one value, stored in the apply metadata, that covers every applied entry (rule: fingerprints).

    value(i) = BLAKE2b-128(msgpack [value(i - 1), index, status, essence, differences])

Transactions, which include the ones of commands, and schema changes update the value; other entries and duplicates do
not. `essence` is the entry's result. For a failure `essence` is the kind without the message, because messages differ
between library versions. `differences` is how much the entry changed the checksum of each table.

The value is updated in the entry's transaction and does not depend on batching, so two nodes with different values at
the same index have different rows or results.
"""

import threading
from bisect import bisect_right
from collections.abc import Callable
from hashlib import blake2b
from typing import Final

import msgspec

from raftlog.apply.failures import read_failure
from raftlog.apply.transactions.results import decode_apply_result
from raftlog.apply.transactions.write_set import HASH_BYTES
from raftlog.raft.consensus.entries import WRITE_SET_KINDS
from raftlog.raft.server.ports import APPLIED

# A node keeps the values of at least this many entries: a few seconds at full speed, in a few megabytes.
REMEMBERED: Final = 16_384

_encode = msgspec.msgpack.Encoder().encode
_differences_decoder = msgspec.msgpack.Decoder(list[tuple[str, bytes]])


def essence(kind: int, status: int, result: bytes) -> bytes:
    """Return the part of an entry's result that must be identical on all nodes."""
    if status == APPLIED:
        return result
    if kind not in WRITE_SET_KINDS:
        return read_failure(result).name.encode()
    return bytes([decode_apply_result(result).kind])


def extend(value: bytes, index: int, status: int, essence: bytes, differences: bytes) -> bytes:
    """Return the running hash after an entry, given the hash before that entry."""
    return blake2b(_encode((value, index, status, essence, differences)), digest_size=HASH_BYTES).digest()


def encode_differences(differences: dict[str, bytes]) -> bytes:
    """Encode how much each table's checksum changed, or return b"" if none did."""
    return _encode(sorted(differences.items())) if differences else b""


def decode_differences(differences: bytes) -> dict[str, bytes]:
    return dict(_differences_decoder.decode(differences)) if differences else {}


class Link(msgspec.Struct, frozen=True, gc=False):
    """The running hash after one entry, and the differences that led to that hash."""

    index: int
    value: bytes
    differences: bytes
    has_failed: bool = False


class HashHistory:
    """The running hash at each index from `first_index` to `last_index`. One thread extends it, any thread reads it."""

    def __init__(self, index: int, value: bytes) -> None:
        # Held for each change, and to read `_links`; the indices are read without the lock.
        self._lock = threading.Lock()
        self.first_index = self.last_index = index
        self._links = [Link(index, value, b"")]  # by rising index; the first one is at first_index

    def extend(self, links: list[Link], last_index: int) -> None:
        """Record that entries up to `last_index` were applied. `links` are the entries that changed the value."""
        with self._lock:
            self._links += links
            self.last_index = last_index
            if len(self._links) > REMEMBERED + REMEMBERED // 8:
                del self._links[:-REMEMBERED]
                self.first_index = self._links[0].index

    def value_at(self, index: int) -> bytes | None:
        """Return the running hash at `index`, or None if the index is too old or has not been applied yet."""
        link = self._link_at(index)
        return None if link is None else link.value

    def differences_at(self, index: int) -> dict[str, bytes]:
        """Return how much entry `index` changed each table's checksum.

        Empty if that entry changed none or is too old.
        """
        link = self._link_at(index)
        return {} if link is None or link.index != index else decode_differences(link.differences)

    def has_failed_at(self, index: int) -> bool:
        """Return whether entry `index` failed here. False means that it was applied, or is not remembered."""
        link = self._link_at(index)
        return link is not None and link.index == index and link.has_failed

    def links_from(self, index: int) -> list[Link]:
        """Return the retained entries from `index` onwards that changed the value."""
        with self._lock:
            return self._links[max(bisect_right(self._links, index - 1, key=lambda link: link.index), 1) :]

    def _link_at(self, index: int) -> Link | None:
        with self._lock:
            if not self.first_index <= index <= self.last_index:
                return None
            return self._links[bisect_right(self._links, index, key=lambda link: link.index) - 1]


def first_difference(
    ours: Callable[[int], bytes | None], theirs: Callable[[int], bytes | None], differing: int, first_index: int = 1
) -> tuple[int, bool]:
    """Find the first index at which two histories differ, given that they differ at `differing`.

    Return the index and whether that index is exact. An inexact index is the oldest that both nodes retain.

    A binary search works because each value depends on all earlier ones, so histories never converge again. `ours` and
    `theirs` return None for an index that the node no longer retains, and the search continues after that index.
    """
    low, exact = first_index - 1, False  # not known to be identical
    high = differing
    while high - low > 1:
        middle = (low + high) // 2
        there, here = theirs(middle), ours(middle)
        if there is None or here is None:
            low, exact = middle, False
        elif there == here:
            low, exact = middle, True
        else:
            high = middle
    return high, exact
