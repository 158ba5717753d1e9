"""Chooses whose backups to restore or verify (rule: choosing the cluster).

A storage often has several clusters of the same name. Each restore and each recovery creates a related one, and hosts
that have lost all their data found an unrelated one.
"""

from typing import Any, NamedTuple

from raftlog.apply.metadata.former_clusters import Origin
from raftlog.conf import Settings
from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.histories import complete_pieces
from raftlog.contrib.backups.plan import Goal
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.contrib.backups.store import BackupStore, Listing, stores_of
from raftlog.operations.inspection.committed_log import LogPosition
from raftlog.operations.recovery.cluster_ids import own_cluster_id
from raftlog.utils.times import format_log_time


class StoredCluster(NamedTuple):
    """A cluster that has a complete backup or piece in the storage."""

    store: BackupStore
    listing: Listing
    origin: Origin
    last: LogPosition

    def as_data(self) -> dict[str, Any]:
        """Describe the cluster's origin and its backups as plain data. Raises BackupError."""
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
        # The first piece may have arrived without its marker. Only then is the archive listed, which takes long.
        last = listing.last or max((piece.last for piece in complete_pieces(store, listing)), default=None)
        if last is not None:
            origin = listing.origin or Origin.empty(store.cluster_id)
            clusters.append(StoredCluster(store, listing, origin, last))
    return sorted(clusters, key=lambda each: (each.origin.founded_at, each.last.log_time))


def own_cluster(settings: Settings, storage: BackupStorage, cluster_id: str) -> StoredCluster:
    """Return the cluster `cluster_id`, or else this host's. Raises BackupError.

    Only a host without a cluster chooses as a restore would, because another cluster's backup could hide that this
    one's is damaged or missing.
    """
    return cluster_to_restore(settings, storage, cluster_id or own_cluster_id(settings), Goal())[0]


def cluster_to_restore(
    settings: Settings, storage: BackupStorage, cluster_id: str, goal: Goal
) -> tuple[StoredCluster, list[BackupStore]]:
    """Return the named or the only cluster, and the related ones before it, the newest first. Raises BackupError."""
    clusters = stored_clusters(storage, settings.cluster)
    if not any(each.listing.snapshots for each in clusters):
        raise BackupError(
            f"{storage.alias} has no backup of {settings.cluster}. Create one with `raft backup --storage "
            f"{storage.alias}`."
        )
    if not cluster_id and len(clusters) > 1:
        raise _choice_required(f"has several clusters named {settings.cluster}", clusters)
    chosen = next((each for each in clusters if cluster_id in ("", each.store.cluster_id)), None)
    if chosen is None:
        raise _choice_required(f"has no backup of cluster {cluster_id}", clusters)
    earlier = [each for each in clusters[: clusters.index(chosen)] if each.origin.root_id == chosen.origin.root_id]
    if earlier and goal.time is not None and goal.time < chosen.origin.founded_at:
        # Its files would reach that time without the writes that the restore which founded it has undone.
        raise _choice_required(f"has cluster {cluster_id}, but that was founded after the requested time", earlier)
    return chosen, [each.store for each in reversed(earlier)]


def _choice_required(reason: str, clusters: list[StoredCluster]) -> BackupError:
    lines = "".join(f"\n  {describe_cluster(each.as_data())}" for each in clusters)
    return BackupError(f"{clusters[0].store.storage.alias} {reason}. Pass --cluster-id with one of these:{lines}")
