"""The clusters whose logs this one continues, after `raft restore` or `raft recover` (rule: former clusters).

Apply adds a row for the first entry of each new cluster. The table is replicated state, so it outlives that entry, and
a backup carries it into the next restore.
"""

from __future__ import annotations

from typing import Any, Final

FORMER_CLUSTER_TABLE: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_formercluster (cluster_id text NOT NULL PRIMARY KEY, "
    "shared_index bigint NOT NULL){options}"
)


def record_former_cluster(cursor: Any, cluster_id: str, shared_index: int) -> None:
    sql = "INSERT INTO raftlog_formercluster VALUES (%s, %s) ON CONFLICT DO NOTHING"
    cursor.execute(sql, [cluster_id, shared_index])


def read_former_clusters(connection: Any) -> dict[str, int]:
    """Return, by cluster ID, the index up to which that cluster's committed entries are also this cluster's."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT cluster_id, shared_index FROM raftlog_formercluster")
        return dict(cursor.fetchall())
