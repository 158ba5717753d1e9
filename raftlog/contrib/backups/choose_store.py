"""Chooses whose backups to restore or verify (rule: choosing the cluster).

A storage often has several clusters of the same name. Each restore and each recovery creates a related one, and hosts
that have lost all their data found an unrelated one.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from raftlog.apply.metadata.former_clusters import Origin
from raftlog.conf import Settings
from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.plan import Goal
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.contrib.backups.store import BackupStore, Listing, stores_of
from raftlog.operations.inspection.committed_log import LogPosition
from raftlog.operations.recovery.cluster_ids import (
    database_cluster_id,
    database_origin,
    find_metadata,
    is_drill,
    own_cluster_id,
)
from raftlog.utils.times import format_log_time


class StoredCluster(NamedTuple):
    """A cluster that has a complete backup or piece in the storage."""

    store: BackupStore
    listing: Listing
    origin: Origin
    last: LogPosition

    @property
    def last_active_at(self) -> int:
        """The latest time at which the cluster is known to have run, in microseconds since the epoch."""
        backups = [round(snapshot.made_at.timestamp() * 1e6) for snapshot in self.listing.snapshots]
        return max([self.last.log_time, *backups])

    def as_data(self) -> dict[str, Any]:
        """Raises BackupError."""
        snapshots = self.listing.snapshots
        if self.origin.is_empty:
            origin = "founded empty"
        elif self.origin.root_id == self.store.cluster_id:
            origin = f"adopted at {format_log_time(self.origin.founded_at)}"
        else:
            origin = f"descends from {self.origin.root_id} since {format_log_time(self.origin.founded_at)}"
        return {
            "cluster_id": self.store.cluster_id,
            "origin": origin,
            "backups": len(snapshots),
            "bytes": self.store.storage.size(self.store.path_of(snapshots[-1])) if snapshots else 0,
            "first_backup_at": snapshots[0].made_at.isoformat(timespec="seconds") if snapshots else None,
            "last_index": self.last.index,
            "last_time": format_log_time(self.last.log_time),
        }


def describe_cluster(data: dict[str, Any]) -> str:
    """Put the result of StoredCluster.as_data() into one line."""
    backups = "backups since {first_backup_at}, the newest of {bytes:,} bytes" if data["backups"] else "no backup"
    return ("{cluster_id}: {origin}; " + backups + "; up to entry {last_index} at {last_time}").format_map(data)


def stored_clusters(storage: BackupStorage, cluster: str) -> list[StoredCluster]:
    """Return the clusters of this name. Related ones are in the order of their founding. Raises BackupError."""
    clusters = []
    for store in stores_of(storage, cluster):
        listing = store.listing()
        if listing.last is not None:
            origin = listing.origin or Origin.empty(store.cluster_id)
            clusters.append(StoredCluster(store, listing, origin, listing.last))
    return sorted(clusters, key=lambda each: (each.origin.founded_at, each.last_active_at))


def own_cluster(settings: Settings, storage: BackupStorage, cluster_id: str) -> StoredCluster:
    """Return the cluster `cluster_id`, or else this host's. Raises BackupError.

    Only a host without a cluster chooses as a restore would, because another cluster's backup could hide that this
    one's is damaged or missing.
    """
    return cluster_to_restore(settings, storage, cluster_id or own_cluster_id(settings), Goal())[0]


def cluster_to_restore(
    settings: Settings, storage: BackupStorage, cluster_id: str, goal: Goal
) -> tuple[StoredCluster, list[BackupStore]]:
    """Return the cluster that has the goal, and the related ones before it, the newest first. Raises BackupError."""
    clusters = stored_clusters(storage, settings.cluster)
    if not any(each.listing.snapshots for each in clusters):
        raise BackupError(
            f"{storage.alias} has no backup of {settings.cluster}. Create one with `raft backup --storage "
            f"{storage.alias}`."
        )
    named = _named(clusters, cluster_id, goal.backup)
    related = [each for each in clusters if each.origin.root_id == (named or clusters[0]).origin.root_id]
    if named is None and len(related) < len(clusters):
        raise _choice_required("has unrelated clusters with this name", clusters)
    if named is None or (goal.time is not None and goal.time < named.origin.founded_at and not goal.backup):
        named = _active_at(goal, related, settings)
    return named, [each.store for each in reversed(related[: related.index(named)])]


def _named(clusters: list[StoredCluster], cluster_id: str, backup: str) -> StoredCluster | None:
    if not cluster_id:
        return next((each for each in clusters if backup in (file.name for file in each.listing.snapshots)), None)
    for each in clusters:
        if each.store.cluster_id == cluster_id:
            return each
    raise _choice_required(f"has no backup of cluster {cluster_id}", clusters)


def _active_at(goal: Goal, related: list[StoredCluster], settings: Settings) -> StoredCluster:
    """Return the cluster that served the site at the goal."""
    if goal.time is None and goal.index is not None:
        writers = [each for each in related if each.origin.first_index <= goal.index <= each.last.index]
        if len(writers) > 1:
            raise _choice_required(f"has several clusters that wrote an entry {goal.index}", writers)
        # The newest cluster may have written its own entry at that index, without having archived it.
        if writers and (writers[0] is related[-1] or goal.index < related[-1].origin.first_index):
            return writers[0]
        if writers:
            raise _choice_required(f"has an entry {goal.index} that a restore has undone", related)
    founded = [each for each in related if goal.time is None or each.origin.founded_at <= goal.time]
    *former, newest = founded or related[:1]
    metadata = find_metadata(settings.data_dir)
    for each in former:
        # The newer cluster may be a copy for staging, or a restore that was abandoned.
        if each.last_active_at > newest.origin.founded_at:
            raise _choice_required("has clusters that ran at the same time", founded)
        if metadata is not None and metadata.cluster_id == each.store.cluster_id:
            raise _choice_required(f"has a newer cluster than this host's, {metadata.cluster_id}", founded)
    if goal == Goal() and _has_unstored_successor(settings, related):
        raise _choice_required("has no files of this host's cluster, but only of earlier ones", founded)
    return newest


def _has_unstored_successor(settings: Settings, related: list[StoredCluster]) -> bool:
    """Return whether this host has run in a related cluster that has stored nothing."""
    cluster_id = database_cluster_id(settings)
    if not cluster_id or is_drill(cluster_id) or any(each.store.cluster_id == cluster_id for each in related):
        return False
    origin = database_origin(settings, cluster_id)
    return origin is not None and origin.root_id == related[0].origin.root_id


def _choice_required(reason: str, clusters: list[StoredCluster]) -> BackupError:
    lines = "".join(f"\n  {describe_cluster(each.as_data())}" for each in clusters)
    return BackupError(f"{clusters[0].store.storage.alias} {reason}. Pass --cluster-id with one of these:{lines}")
