"""Tells entries that queries can see from those that they cannot.

A long SQLite transaction keeps its host from applying entries. Client sessions and elections still add some, and nobody
on that host should have to wait for those.
"""

from typing import Final

from raftlog.raft.consensus.entries import COMMAND, PLAIN, SCHEMA, TRANSACTION
from raftlog.raft.consensus.log import RaftLog

CHANGE_ROWS: Final = frozenset({COMMAND, TRANSACTION, SCHEMA, PLAIN})
_SLICE_BYTES: Final = 4096


def changes_no_rows(log: RaftLog, after: int, up_to: int) -> bool:
    """Return whether the entries after index `after`, up to `up_to`, are in memory and leave all rows as they are."""
    while after < up_to:
        batch = log.slice(after + 1, up_to, _SLICE_BYTES) if up_to <= log.last_index else None
        if batch is None or any(payload[0] in CHANGE_ROWS for payload in batch.payloads):
            return False
        after = batch.last_index
    return True
