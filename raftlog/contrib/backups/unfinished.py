"""Recognizes the leftovers of an interrupted `raft restore`, so that the same command can be run again.

A restore installs the database, moves the old directory aside, and creates a new one (rule: repeatable subcommands).
"""

from django.db import DatabaseError

from raftlog.conf import Settings
from raftlog.operations.recovery.cluster_ids import find_metadata
from raftlog.operations.recovery.elsewhere import changed_by_others
from raftlog.operations.recovery.empty import moved_aside
from raftlog.snapshots.file import SnapshotHeader
from raftlog.snapshots.unreplicated import inspect_database


def is_installed(settings: Settings, header: SnapshotHeader) -> bool:
    """Return whether the database is an unmodified copy of this snapshot, so that replacing it loses nothing."""
    alias = settings.database
    try:
        found = inspect_database(alias)
        if found.position() != (header.cluster_id, header.index, header.term):
            return False
        return not changed_by_others(alias, found.tables)
    except DatabaseError:
        return False


def has_restored_log(settings: Settings, header: SnapshotHeader) -> bool:
    """Return whether a restore created DATA_DIR, in which case its cluster ID and incarnation are not in the snapshot.

    If is_installed() is also true, no node has run with it, because the database would have advanced.
    """
    metadata = find_metadata(settings.data_dir)
    if metadata is None:
        return False
    incarnations = {server.incarnation for server in header.base.configuration.servers.values()}
    return metadata.cluster_id not in ("", header.cluster_id) and metadata.incarnation not in incarnations


def incarnations_to_replace(settings: Settings, header: SnapshotHeader) -> tuple[str, ...]:
    """Return the incarnation of DATA_DIR, and those that it has itself replaced (rule: replaced clusters)."""
    metadata = find_metadata(settings.data_dir)
    if metadata is None and is_installed(settings, header):  # an interrupted run has already moved the directory
        earlier = map(find_metadata, moved_aside(settings.data_dir.resolve()))
        metadata = next(filter(None, earlier), None)
    if metadata is None:
        return ()
    return (*metadata.replaced_incarnations, metadata.incarnation)
