"""The clusters whose logs this one continues, after `raft restore` or `raft recover` (rule: former clusters).

Apply adds a row for the first entry of each new cluster. The table is replicated state, so it outlives that entry, and
a backup carries it into the next restore. An adopted database belonged to no cluster, so its row has the ID "".
"""

from typing import Any, Final, NamedTuple

FORMER_CLUSTER_TABLE: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_formercluster (cluster_id text NOT NULL PRIMARY KEY, "
    "shared_index bigint NOT NULL, replaced_index bigint NOT NULL, replaced_at bigint NOT NULL){options}"
)
# The rows for Origin.from_rows(), given the quoted name of the schema.
ORIGIN_SQL: Final = "SELECT replaced_index, replaced_at, cluster_id FROM {}.raftlog_formercluster"


class Origin(NamedTuple):
    """How a cluster began (rule: choosing the cluster)."""

    first_index: int  # of its first own entry
    founded_at: int  # the log time of that entry, or 0 if the cluster was founded empty
    root_id: str  # the ID of its oldest ancestor, or else its own

    @classmethod
    def empty(cls, cluster_id: str) -> Origin:
        return cls(1, 0, cluster_id)

    @classmethod
    def from_rows(cls, cluster_id: str, rows: list[tuple[int, int, str]]) -> Origin:
        if not rows:
            return cls.empty(cluster_id)
        first_index, founded_at, _ = max(rows)
        ancestors = [former_id for _, _, former_id in sorted(rows) if former_id]
        return cls(first_index, founded_at, ancestors[0] if ancestors else cluster_id)

    @property
    def is_empty(self) -> bool:
        return not self.founded_at


def record_former_cluster(cursor: Any, cluster_id: str, shared_index: int, index: int, log_time: int) -> None:
    """Record that this cluster continues the log of the cluster `cluster_id` after `shared_index`.

    `index` and `log_time` are those of the new cluster's first entry. `cluster_id` is "" for an adopted database.
    """
    sql = "INSERT INTO raftlog_formercluster VALUES (%s, %s, %s, %s) ON CONFLICT DO NOTHING"
    cursor.execute(sql, [cluster_id, shared_index, index, log_time])


def read_former_clusters(connection: Any) -> dict[str, int]:
    """Return, by cluster ID, the index up to which that cluster's committed entries are also this cluster's.

    The oldest cluster comes first.
    """
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT cluster_id, shared_index FROM raftlog_formercluster WHERE cluster_id <> '' ORDER BY replaced_index"
        )
        return dict(cursor.fetchall())
