"""Generates the ID of a restored, recovered or adopted cluster, and finds the ID and origin of this host's cluster.

A restore drill is marked in its cluster ID, because the ID reaches every member that is added later, survives
compaction, and appears in `raft status` (rule: restore drills).
"""

import os
import uuid
from pathlib import Path
from typing import Final

from django.db import DatabaseError, connections

from raftlog.apply.administration import administration_of
from raftlog.apply.metadata.former_clusters import ORIGIN_SQL, Origin
from raftlog.apply.metadata.positions import ID_VERSION
from raftlog.apply.transactions.table_schema import quoted
from raftlog.conf import Settings
from raftlog.exceptions.storage import StorageError
from raftlog.raft.log.data_directory import Metadata, load_metadata
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.snapshots.unreplicated import inspect_database

DRILL_PREFIX: Final = "drill-"
DRILL_NOTICE: Final = "this cluster is a restore drill, so it runs no scheduled calls and writes no backups"


def new_cluster_id(*, drill: bool) -> str:
    """Return a random ID of 32 characters."""
    digits = uuid.UUID(bytes=os.urandom(16), version=ID_VERSION).hex
    return DRILL_PREFIX + digits[len(DRILL_PREFIX) :] if drill else digits


def is_drill(cluster_id: str) -> bool:
    return cluster_id.startswith(DRILL_PREFIX)


def find_metadata(directory: Path) -> Metadata | None:
    """Return the metadata of a data directory, or None if it is missing or unreadable."""
    try:
        return load_metadata(RealFileSystem(), str(directory))
    except StorageError, OSError:
        return None


def database_cluster_id(settings: Settings) -> str:
    """Return the ID that this host's database records, or "" if it has none or is unreadable."""
    try:
        return inspect_database(settings.database).cluster_id
    except DatabaseError:
        return ""


def own_cluster_id(settings: Settings) -> str:
    """Return the ID of this host's cluster, or "".

    The data directory comes first, because a restored database has the backup's ID until the node has applied its log.
    """
    metadata = find_metadata(settings.data_dir)
    if metadata is not None and metadata.cluster_id:
        return metadata.cluster_id
    return database_cluster_id(settings)


def database_origin(settings: Settings, cluster_id: str) -> Origin | None:
    """Return how a cluster began, or None until the database has applied its first entry. Raises DatabaseError."""
    if inspect_database(settings.database).cluster_id != cluster_id:
        return None
    database = administration_of(connections[settings.database])
    with database.querying() as query:
        rows = [row for schema in database.own_schemas(query) for row in query(ORIGIN_SQL.format(quoted(schema)))]
    return Origin.from_rows(cluster_id, rows)
