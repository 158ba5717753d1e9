"""The committed write sets that took no effect (rule: rejected entries).

The log and the archive do not say whether apply has rejected an entry, and a client session forgets its results. Apply
therefore adds a row to `raftlog_rejection` in the entry's transaction. The table is replicated state: it is identical
on every host, and snapshots and backups contain it. An entry that takes effect costs nothing.

The row of a group of calls is never removed, because the archive may be read years later. Transactions conflict far
more often and only the log's viewers ask about them, so their rows are kept for KEPT_ENTRIES entries.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from raftlog.apply.metadata.applied import CURRENT_ROW
from raftlog.apply.metadata.sessions import Result
from raftlog.apply.transactions.results import decode_apply_result
from raftlog.apply.transactions.write_set import decode_outline
from raftlog.raft.server.ports import APPLIED, REFUSED

KEPT_ENTRIES: Final = 1_000_000

# The reasons besides the names of ApplyStatus.
DUPLICATE: Final = "duplicate"  # an earlier copy of the entry has had the result
SESSION_REFUSED: Final = "session refused"

REJECTION_TABLE: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_rejection (has_calls smallint NOT NULL, entry_index bigint NOT NULL, "
    "reason text NOT NULL, PRIMARY KEY (has_calls, entry_index)){options}"
)
# A single statement sees a consistent state of the database on both vendors.
_READ: Final = f"""
SELECT a.cluster_id, a.applied_index, a.applied_term, r.entry_index, r.reason
FROM (SELECT cluster_id, applied_index, applied_term FROM raftlog_appliedindex {CURRENT_ROW}) a
LEFT JOIN raftlog_rejection r ON r.has_calls IN (1, %s) AND r.entry_index BETWEEN %s AND %s"""


class Rejections(NamedTuple):
    """The log position of a database, and the reasons for which it has rejected entries of some range, by index."""

    cluster_id: str
    applied_index: int
    applied_term: int
    reasons: dict[int, str]
    first_keys: Mapping[int, int] = {}  # of that range (assigned_keys.py). Only the log's viewers read them

    def covers(self, index: int, *, has_calls: bool) -> bool:
        """Return whether a rejection of entry `index` would be on record.

        If so, an entry of the range that was read has taken effect unless it is in `reasons`.
        """
        return index <= self.applied_index and (has_calls or index >= self.applied_index - KEPT_ENTRIES)


def record_if_rejected(cursor: Any, index: int, payload: bytes, result: Result) -> None:
    """Record why a write set took no effect, or do nothing if it did.

    Call this with the result of each write set, in the write set's transaction.
    """
    if result.status == APPLIED and result.at == index:
        return
    outline = decode_outline(payload)
    has_calls = outline is None or outline.group is not None
    row = [int(has_calls), index, _reason(index, result)]
    cursor.execute("DELETE FROM raftlog_rejection WHERE has_calls = 0 AND entry_index < %s", [index - KEPT_ENTRIES])
    cursor.execute("INSERT INTO raftlog_rejection VALUES (%s, %s, %s)", row)


def _reason(index: int, result: Result) -> str:
    """Return the reason to store for a rejected entry.

    The database's message is left out, because it may quote a value and may differ between hosts.
    """
    if result.status == REFUSED:
        return SESSION_REFUSED
    if result.at != index:
        return DUPLICATE
    return decode_apply_result(result.result).kind.name.lower().replace("_", " ")


def read_rejections(connection: Any, first: int, last: int, *, only_calls: bool = False) -> Rejections:
    """Read the rejections from index `first` to `last` through a Django connection. Raises the connection's errors."""
    with connection.cursor() as cursor:
        cursor.execute(_READ, [int(only_calls), first, last])
        rows = cursor.fetchall()
    cluster_id, applied_index, applied_term = rows[0][:3]
    reasons = {index: reason for *_, index, reason in rows if index is not None}
    return Rejections(cluster_id, applied_index, applied_term, reasons)
