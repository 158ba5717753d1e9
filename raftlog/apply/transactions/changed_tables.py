"""Tells which tables a transaction's entry may change, without decoding its rows (rule: read leases)."""

from typing import Final

import msgspec

from raftlog.apply.transactions.write_set import CHANGES_PRIMARY, FORMAT, HAS_REPLAYS, HAS_STATEMENTS
from raftlog.apply.undecodable import DECODE_ERRORS
from raftlog.raft.consensus.entries import HEADER_BYTES
from raftlog.raft.server.table_marks import ANY_ROWS, EVERYTHING, mark_of

# A statement may reach tables that its entry does not name, such as the partitions of its table.
_MAY_CHANGE_ANYTHING: Final = HAS_STATEMENTS | HAS_REPLAYS | CHANGES_PRIMARY


class _Head(msgspec.Struct, array_like=True):
    """The first fields of a WriteSet."""

    format: int
    base: int
    flags: int
    tables: list[tuple[str, bytes]]


_decoder: Final = msgspec.msgpack.Decoder(_Head)


def marks_of_transaction(payload: bytes) -> int:
    """Return the marks (raft/server/table_marks.py) of a TRANSACTION entry. One that cannot be read has all of them."""
    try:
        head = _decoder.decode(memoryview(payload)[HEADER_BYTES:])
    except DECODE_ERRORS:
        return EVERYTHING
    if head.format != FORMAT or head.flags & _MAY_CHANGE_ANYTHING:
        return EVERYTHING
    marks = ANY_ROWS
    for name, _ in head.tables:
        marks |= mark_of(name)
    return marks
