"""Chooses whose backups to restore or verify.

A storage often has several clusters of the same name, because each restore and each recovery creates a new one.
"""

from __future__ import annotations

from raftlog.conf import Settings
from raftlog.operations.backup.cluster_ids import database_cluster_id, own_cluster_id
from raftlog.operations.backup.store import BackupError, BackupStore, open_storage_named, stores_of


def store_to_verify(settings: Settings, alias: str, cluster_id: str) -> BackupStore:
    """Return the store of `cluster_id`, or else that of this host's cluster. Raises BackupError.

    Only a host without a cluster falls back on the only store, because another cluster's backup could hide that this
    one's is damaged or missing.
    """
    return _choose(_stores_with_backups(settings, alias), alias, cluster_id or own_cluster_id(settings))


def store_to_restore(settings: Settings, alias: str, cluster_id: str) -> BackupStore:
    """Return the store of `cluster_id`, or else the only one, or that of this host's cluster. Raises BackupError.

    This host's cluster must have the newest backup, because the host may be left over from before an earlier restore.
    """
    stores = _stores_with_backups(settings, alias)
    if not cluster_id and len(stores) > 1:
        newest = max(stores, key=lambda each: stores[each].snapshots()[-1].made_at)
        # After an interrupted restore, only the database still has the ID.
        if newest in (own_cluster_id(settings), database_cluster_id(settings)):
            cluster_id = newest
    return _choose(stores, alias, cluster_id)


def _stores_with_backups(settings: Settings, alias: str) -> dict[str, BackupStore]:
    stores = stores_of(open_storage_named(alias), settings.cluster)
    found = {store.cluster_id: store for store in stores if store.snapshots()}
    if not found:
        raise BackupError(
            f"{alias} has no backup of {settings.cluster}. Create one with `raft backup --storage {alias}`."
        )
    return found


def _choose(stores: dict[str, BackupStore], alias: str, cluster_id: str) -> BackupStore:
    if cluster_id in stores:
        return stores[cluster_id]
    choices = f"one of {', '.join(stores)} (`raft backup --storage {alias} --list` shows their backups)"
    if cluster_id:
        raise BackupError(
            f"{alias} has no backup of cluster {cluster_id}. Create one, or pass --cluster-id with {choices}."
        )
    if len(stores) > 1:
        raise BackupError(f"{alias} has backups of several clusters with this name. Pass --cluster-id with {choices}.")
    [only] = stores.values()
    return only
