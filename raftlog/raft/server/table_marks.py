"""A set of tables as the bits of an integer, which fits into shared memory (rule: read leases).

Several tables may share a bit. That can make a query wait without need, but never lets it miss a change.
"""

from typing import Final
from zlib import crc32

MARK_BYTES: Final = 256
# An entry that may change any table or the schema, or a query that may read any table.
EVERYTHING: Final = (1 << 8 * MARK_BYTES) - 1
# Every transaction has this mark, because it may also change tables that it does not name, such as a virtual table.
ANY_ROWS: Final = 1
_RESERVED_BITS: Final = 1


def mark_of(table: str) -> int:
    """Return the mark of a table, given its name in a write set."""
    return 1 << _RESERVED_BITS + crc32(table.encode(errors="replace")) % (8 * MARK_BYTES - _RESERVED_BITS)
