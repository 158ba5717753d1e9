"""The keys that apply has given to the rows of each entry of the insert fast path (rule: insert fast path).

Such an entry has no keys, and a client session forgets its results, so the log alone cannot say which entry has created
an object. Like `raftlog_rejection`, the table is replicated state, and its rows are kept for KEPT_ENTRIES entries.
"""

from typing import Any, Final

from raftlog.apply.metadata.rejections import KEPT_ENTRIES

ASSIGNED_KEY_TABLE: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_assignedkey (entry_index bigint NOT NULL PRIMARY KEY, "
    "first_key bigint NOT NULL){options}"
)
PRUNE_INTERVAL: Final = 101  # entries. It is prime, so that inserts in a repeating pattern of entries also meet it


def record_first_key(cursor: Any, index: int, first_key: int) -> None:
    """Record the key of an entry's first row. The entry's other rows have the keys that follow.

    Call this in the entry's transaction.
    """
    if index % PRUNE_INTERVAL == 0:
        cursor.execute("DELETE FROM raftlog_assignedkey WHERE entry_index < %s", [index - KEPT_ENTRIES])
    cursor.execute("INSERT INTO raftlog_assignedkey VALUES (%s, %s)", [index, first_key])


def read_first_keys(connection: Any, first: int, last: int) -> dict[int, int]:
    """Return the first keys of the entries from `first` to `last`, by index. Raises the Django connection's errors."""
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT entry_index, first_key FROM raftlog_assignedkey WHERE entry_index BETWEEN %s AND %s", [first, last]
        )
        return dict(cursor.fetchall())
