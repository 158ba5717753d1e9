"""Apply metadata: one row with the log position, recent row versions and recent client sessions (rule: apply metadata).

An apply transaction writes this row once, whatever its entries did. Older versions (versions.py) and sessions
(sessions.py) are stored in tables, collectively called the checkpoint. Readers check the row first, then the
checkpoint.

The entry that overfills a section of the row moves that section to the checkpoint, regardless of batch boundaries. No
apply result depends on where a version or session is stored, and a crash leaves nothing to replay.

This module has no models, because backends are imported before Django's apps are loaded. The module has no state, and
its functions run in the thread of the connection passed to them.
"""

from typing import Any, Final

import msgspec

from raftlog.apply.features import FIRST
from raftlog.exceptions.apply import ApplyStopped

SCHEMA_VERSION: Final = 5
OTHER_APPLIER_ADVICE: Final = (
    "Another node is using this database, or it was restored while the node was running. Give each node its own "
    "database and restart this node"
)
# Ends a frequent query of the row. While a long transaction holds a snapshot, PostgreSQL keeps every old version of the
# row. With the applied index as the row's key, the current version is found without reading the old ones.
CURRENT_ROW: Final = "ORDER BY applied_index DESC LIMIT 1"
# `versions` (of rows and tables) is NULL until one of raftlog's backends has used the database. See
# tables.AppliedIndex for the other columns.
ROW: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_appliedindex (id integer NOT NULL CHECK (id = 1), "
    "schema_version integer NOT NULL, cluster_id varchar(32) NOT NULL, applied_index bigint NOT NULL, "
    "applied_term bigint NOT NULL, log_time bigint NOT NULL, fingerprint {bytes} NOT NULL, "
    "diverged text NOT NULL, versions {bytes}, sessions {bytes}, "
    f"feature_version integer NOT NULL DEFAULT {FIRST}, PRIMARY KEY ({{row_key}}))",
    "INSERT INTO raftlog_appliedindex (id, schema_version, cluster_id, applied_index, applied_term, log_time, "
    f"fingerprint, diverged) SELECT 1, {SCHEMA_VERSION}, '', 0, 0, 0, {{empty}}, '' "
    "WHERE NOT EXISTS (SELECT 1 FROM raftlog_appliedindex) ON CONFLICT DO NOTHING",
)


class Applied(msgspec.Struct, frozen=True):
    """A database's log position (see tables.AppliedIndex) and its recent `sessions`, encoded."""

    cluster_id: str
    index: int
    term: int
    log_time: int
    fingerprint: bytes
    sessions: bytes = b""
    feature_version: int = FIRST


def read_applied(connection: Any) -> Applied:
    """Read the row through a Django connection. Raises ApplyStopped if the row is missing."""
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT cluster_id, applied_index, applied_term, log_time, fingerprint, sessions, feature_version"
            " FROM raftlog_appliedindex"
        )
        row = cursor.fetchone()
    if row is None:
        raise ApplyStopped(
            f"the row of raftlog_appliedindex in DATABASES[{connection.alias!r}] is gone, so the applied index is not "
            "known. Restore the database from a peer or a backup"
        )
    cluster_id, index, term, log_time, fingerprint, sessions, feature_version = row
    return Applied(cluster_id, index, term, log_time, bytes(fingerprint), bytes(sessions or b""), feature_version)


def write_applied(cursor: Any, before: Applied, after: Applied, versions: bytes) -> None:
    """Update the apply metadata row from `before` to `after`, in the transaction that applies the entries.

    Raises ApplyStopped if the row's applied index is not that of `before`.
    """
    cursor.execute(
        "UPDATE raftlog_appliedindex SET cluster_id = %s, applied_index = %s, applied_term = %s, log_time = %s,"
        " fingerprint = %s, sessions = %s, feature_version = %s,"
        " versions = %s WHERE id = 1 AND applied_index = %s",
        (*msgspec.structs.astuple(after), versions, before.index),
    )
    if cursor.rowcount != 1:
        raise ApplyStopped(
            f"the applied index in the database is not {before.index}, where this node left it. {OTHER_APPLIER_ADVICE}"
        )
