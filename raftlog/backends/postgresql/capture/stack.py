"""The client's side of change capture: a stack of the changes that the triggers have reported (triggers.py).

The *top* of the stack is the value of the setting raftlog.capture, HEIGHT:HASH, which PostgreSQL restores on every kind
of rollback.

A rollback to a savepoint sends no message. Instead, each change names the top of the stack that it extends, and the
commit reads the final top. If either is not on the stack, a message was lost or the setting was reset, and the
transaction must not commit.

Runs in the connection's thread, without a lock.
"""

from collections.abc import Iterator
from typing import Final

import msgspec

from raftlog.apply.transactions.spool import Spool
from raftlog.backends.postgresql.sql.row_text import count_records
from raftlog.exceptions.database import NotReplicable

EMPTY: Final = "0:0"  # the top of a stack without changes
PAGE_BYTES: Final = 64 << 10
_OVERHEAD: Final = 40  # approximate bytes that a row takes in an entry besides its text
INCOMPLETE: Final = (
    "the transaction was rolled back, because raftlog has not captured all of its changes. Remove RESET ALL, and any "
    "change to the settings raftlog.*, from the functions that it calls"
)


class CapturedChange(msgspec.Struct, array_like=True, gc=False):
    """One message of raftlog.add() in triggers.sql."""

    top: str  # the value of the setting after this change
    kind: str  # I, U or D for rows, T for a truncated table, S for a note about a statement
    number: int  # the table's OID or, for S, the number of the note
    content: str  # the rows (row_text.py), with the old and the new one for each update; or a notification's channel
    payload: str  # of a notification
    path: str  # the search path under which the rows were written


_decode_page = msgspec.msgpack.Decoder(list[CapturedChange]).decode


class ChangeStack:
    """Keeps the newest changes as objects, and encodes older ones in pages, which move to a file if there are many."""

    def __init__(self) -> None:
        self._pages = Spool()
        self._newest: list[CapturedChange] = []  # Invariant: empty only if there are no pages
        self._newest_bytes = 0  # approximate
        self._height = 0

    @property
    def size(self) -> int:
        """The approximate size of the changes, in bytes."""
        return self._pages.size + self._newest_bytes

    def __iter__(self) -> Iterator[CapturedChange]:
        for page in self._pages:
            yield from _decode_page(page)
        yield from self._newest

    def push(self, change: CapturedChange) -> None:
        """Add a change to the top of the stack. Raises OperationalError if the file cannot be written."""
        if self._newest_bytes > PAGE_BYTES:
            self._pages.append(msgspec.msgpack.encode(self._newest))
            self._newest = []
            self._newest_bytes = 0
        self._newest.append(change)
        self._newest_bytes += _bytes_of(change)
        self._height += 1

    def unwind(self, top: str) -> None:
        """Discard the changes above `top`, which were rolled back. Raises NotReplicable if it is not on the stack."""
        if top == self._top:
            return
        height, _, _ = top.partition(":")
        while height.isdigit() and self._height > int(height):
            self._pop()
        if top != self._top:
            raise NotReplicable(INCOMPLETE)

    def take_backwards(self) -> Iterator[CapturedChange]:
        """Remove and yield each change, beginning with the newest."""
        while self._newest:
            yield self._newest[-1]
            self._pop()

    @property
    def _top(self) -> str:
        return self._newest[-1].top if self._newest else EMPTY

    def _pop(self) -> None:
        self._newest_bytes -= _bytes_of(self._newest.pop())
        self._height -= 1
        if not self._newest and self._pages:
            self._newest = _decode_page(self._pages[-1])
            self._newest_bytes = sum(map(_bytes_of, self._newest))
            self._pages.truncate(len(self._pages) - 1)


def _bytes_of(change: CapturedChange) -> int:
    rows = count_records(change.content)
    return _OVERHEAD * rows + len(change.content) + len(change.payload) + len(change.path)
