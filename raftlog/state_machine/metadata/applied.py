"""The books of apply: one row that says where the database stands, and has all recent marks and sessions (rule: apply metadata).

A transaction of apply writes this row once, whatever its entries did. Older marks (versions.py) and sessions (sessions.py)
stand in tables, which are called the checkpoint. A reader looks into the row first, and then into the checkpoint.

The entry that overfills a part of the row moves that part into the checkpoint, however batches are cut. No verdict
depends on where a mark or a session stands, and a crash leaves nothing to replay.

This module has no models, since backends are imported before Django's apps are loaded.
It has no state. The functions run in the thread of the connection that they get.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from raftlog.exceptions import ApplyStopped
from raftlog.state_machine.transactions.fingerprint import EMPTY

SCHEMA_VERSION: Final = 4
NOT_ALONE: Final = (
    "Another node uses this database, or it was restored while the node ran. Give each node a database of its own, and "
    "start this one again"
)
# Vendor -> its words for the statements that make raftlog's tables.
DIALECTS: Final = {
    "sqlite": {"bytes": "blob", "key": "integer", "options": " WITHOUT ROWID", "empty": f"x'{EMPTY.hex()}'"},
    "postgresql": {"bytes": "bytea", "key": "bigint", "options": "", "empty": f"decode('{EMPTY.hex()}', 'hex')"},
}
# `versions` is NULL until one of raftlog's backends has used the database. See tables.AppliedIndex for the other columns.
ROW: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_appliedindex (id integer NOT NULL PRIMARY KEY CHECK (id = 1), "
    "schema_version integer NOT NULL, cluster_id varchar(32) NOT NULL, applied_index bigint NOT NULL, "
    "applied_term bigint NOT NULL, log_time bigint NOT NULL, fingerprint {bytes} NOT NULL, "
    "fingerprint_since bigint NOT NULL, diverged text NOT NULL, marks {bytes}, sessions {bytes})",
    "INSERT INTO raftlog_appliedindex (id, schema_version, cluster_id, applied_index, applied_term, log_time, "
    f"fingerprint, fingerprint_since, diverged) VALUES (1, {SCHEMA_VERSION}, '', 0, 0, 0, {{empty}}, 0, '') "
    "ON CONFLICT DO NOTHING",
)


class Applied(msgspec.Struct, frozen=True):
    """Where a database stands. See tables.AppliedIndex. `sessions`: the recent ones, encoded."""

    cluster_id: str
    index: int
    term: int
    log_time: int
    fingerprint: bytes
    fingerprint_since: int
    sessions: bytes = b""


def read_applied(connection: Any) -> Applied:
    """Read the row through one of Django's connections. Raises ApplyStopped where the row is missing."""
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT cluster_id, applied_index, applied_term, log_time, fingerprint, fingerprint_since, sessions"
            " FROM raftlog_appliedindex"
        )
        row = cursor.fetchone()
    if row is None:
        raise ApplyStopped(
            f"the row of raftlog_appliedindex in DATABASES[{connection.alias!r}] is gone, so the applied index is not "
            "known. Restore the database from a peer or a backup"
        )
    cluster_id, index, term, log_time, fingerprint, since, sessions = row
    return Applied(cluster_id, index, term, log_time, bytes(fingerprint), since, bytes(sessions or b""))


def write_applied(cursor: Any, before: Applied, after: Applied, versions: bytes | None) -> None:
    """Write the row, in the transaction of the changes. Raises ApplyStopped where it is not at `before`.

    `versions`: None on Django's own engines, which keep none.
    """
    cursor.execute(
        "UPDATE raftlog_appliedindex SET cluster_id = %s, applied_index = %s, applied_term = %s, log_time = %s,"
        " fingerprint = %s, fingerprint_since = %s, sessions = %s, marks = coalesce(%s, marks)"
        " WHERE id = 1 AND applied_index = %s",
        (*msgspec.structs.astuple(after), versions, before.index),
    )
    if cursor.rowcount != 1:
        raise ApplyStopped(
            f"the applied index in the database is not {before.index}, where this node left it. {NOT_ALONE}"
        )
