"""Records each permanent member that this database's cluster has ever had.

After the log is lost, only this tells whether another host may have a copy of the database.
"""

from collections.abc import Iterable
from typing import Any, Final

MEMBER_TABLE: Final = "CREATE TABLE IF NOT EXISTS raftlog_member (node_id text NOT NULL PRIMARY KEY)"


def record_members(cursor: Any, node_ids: Iterable[str]) -> None:
    """Add the members of a configuration entry, in the entry's transaction."""
    for node_id in sorted(node_ids):
        cursor.execute("INSERT INTO raftlog_member (node_id) VALUES (%s) ON CONFLICT DO NOTHING", [node_id])
