"""Creates and verifies backups. A backup is a snapshot of the live database, saved to a file or a Django storage.

This code runs on a subcommand's main thread, or on one of the threads in schedule.py.
"""

import os
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from raftlog.conf import Settings
from raftlog.contrib.backups.choose_store import StoredCluster
from raftlog.contrib.backups.download import fetch_snapshot
from raftlog.contrib.backups.encryption import refuse_unencrypted
from raftlog.contrib.backups.errors import BackupError, BackupInProgress, ClusterNotBegun
from raftlog.contrib.backups.histories import history_to_restore
from raftlog.contrib.backups.names import StoredSnapshot
from raftlog.contrib.backups.plan import Goal, plan_restore
from raftlog.contrib.backups.prune import prune
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.contrib.backups.store import BackupStore, Contains, Listing
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.exceptions.storage import DirectoryInUse, StorageError
from raftlog.operations.ask import send
from raftlog.operations.inspection.committed_log import ContainsEntry, LogPosition
from raftlog.operations.inspection.requests import DescribeEntry
from raftlog.operations.recovery.cluster_ids import database_origin, own_cluster_id
from raftlog.operations.recovery.empty import now_stamp, path_aside, rename_aside
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.log.access import make_directories
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.raft.log.large_files import remove_in_steps
from raftlog.raft.log.raft_log import load_raft_log, with_stored_time
from raftlog.raft.log.storage import open_for_reading
from raftlog.snapshots.file import SnapshotHeader, check_signature, verify_snapshot
from raftlog.snapshots.make import Describe, dry_run_snapshot, make_snapshot
from raftlog.snapshots.progress import Progress
from raftlog.snapshots.signing import signing_keys
from raftlog.snapshots.space import require_space
from raftlog.snapshots.unreplicated import inspect_database
from raftlog.utils import clock

OUTGOING: Final = "outgoing"  # directory in DATA_DIR for snapshots waiting to be uploaded
LOCK_POLL: Final = 0.1  # seconds
TIMEOUT: Final = 10.0  # seconds to wait for the node's response


class DifferentEntry(BackupError):
    """This host's log has another entry at the index."""


class StoredBackup(NamedTuple):
    """The result of back_up_to_storage()."""

    header: SnapshotHeader
    name: str
    deleted: list[str]
    listing: Listing  # from before the deletions


def describe_here(settings: Settings) -> Describe:
    """Return a Describe for processes other than the node.

    The function asks the node or, if the node is stopped, reads the node's log.
    """

    def describe(index: int, term: int) -> LogBase:
        try:
            return send(settings, DescribeEntry(index), timeout=TIMEOUT)
        except NodeUnavailable:
            return describe_from_directory(settings, index, term)

    return describe


def describe_from_directory(settings: Settings, index: int, term: int) -> LogBase:
    """Describe the applied entry at `index` from the log on disk, for when no node is running.

    Raises BackupError if the data directory cannot be read, or if its log has a different entry at `index`.
    """
    try:
        with closing(open_for_reading(settings.data_dir)) as store:
            log = load_raft_log(store)
            if log.term_at(index) != term:
                raise DifferentEntry(
                    f"the log in {settings.data_dir} does not belong to the database: see `raft check-host`"
                )
            return with_stored_time(store, msgspec.structs.replace(log.base_at(index), committed_in=term))
    except (StorageError, OSError, IndexError) as error:
        raise BackupError(
            f"no node is running here, and the log in {settings.data_dir} cannot be read: start the node with "
            f"`raft run` ({error})"
        ) from error


def back_up_to_file(alias: str, path: Path, describe: Describe, on_progress: Progress) -> SnapshotHeader:
    """Write a backup to a new file. Raises BackupError, SnapshotError, OSError."""
    if path.exists():
        raise BackupError(f"{path} already exists: choose another name, or delete it")
    return make_snapshot(alias, path, describe, on_progress=on_progress)


def back_up_to_storage(
    settings: Settings,
    storage: BackupStorage,
    describe: Describe,
    contains: Contains,
    on_progress: Progress,
    keep: int | None,
    *,
    confirm_up_to_date: Callable[[], None],
    lock_timeout: float = 0,
) -> StoredBackup:
    """Create a snapshot in DATA_DIR, move it to the storage, and keep the newest `keep` backups (all if None).

    `confirm_up_to_date` makes a fresh read, or raises StaleHost. It is called directly before the snapshot, because the
    storage may be slow. `lock_timeout` is how many seconds to wait for another backup on this host. Raises BackupError,
    SnapshotError, OSError, DatabaseError.
    """
    refuse_unencrypted(settings)  # the storage would only refuse after the snapshot has been made
    store = _own_store(settings, storage)
    directory = _outgoing_directory(settings)
    release = _lock(directory, lock_timeout)
    path = directory / "snapshot-new"
    with ExitStack() as stack:
        stack.callback(release)
        stack.callback(remove_in_steps, path)
        for left in directory.glob("snapshot-*"):
            remove_in_steps(left)
        confirm_up_to_date()
        header = make_snapshot(settings.database, path, describe, on_progress=on_progress)
        if settings.backup_encryption_keys:
            require_space("encrypting the backup", [(settings.data_dir, header.database_bytes)])
        stored = StoredSnapshot.new(header)
        store.save(stored, stack.enter_context(path.open("rb")))
    listing = store.compare_with_log(contains)
    if not any(snapshot >= stored for snapshot in listing.snapshots):  # another host may have pruned it already
        raise BackupError(
            f"{store.path_of(stored)} was saved, but the storage does not list it, so a restore would not find it. "
            "Test the storage with `manage.py raft check-host`"
        )
    newest = listing.snapshots[-1].last
    is_own = newest == stored.last or contains(newest)  # otherwise, the backup of a copy could displace this one
    return StoredBackup(header, stored.name, prune(store, listing, keep) if keep and is_own else [], listing)


def _outgoing_directory(settings: Settings) -> Path:
    """Return OUTGOING, after creating it so that the node can use it (rule: files of root). Raises OSError."""
    directory = settings.data_dir / OUTGOING
    if directory.exists() and not os.access(directory, os.W_OK):
        # It belongs to another user, so it cannot be emptied, but nothing in it is needed.
        rename_aside(directory, path_aside(directory, now_stamp()))
    make_directories(directory, 0o700)
    return directory


def _lock(directory: Path, timeout: float) -> Callable[[], None]:
    """Return the function that releases the lock. Raises BackupInProgress."""
    deadline = clock.monotonic() + timeout
    while True:
        try:
            return RealFileSystem().lock(str(directory / "lock")).release
        except DirectoryInUse as error:
            if clock.monotonic() >= deadline:
                raise BackupInProgress(
                    f"another backup is in progress in {directory}: try again when it has finished"
                ) from error
        clock.sleep(LOCK_POLL)


def _own_store(settings: Settings, storage: BackupStorage) -> BackupStore:
    """Return the store for the backups of this host's cluster, and record the cluster's origin there if necessary.

    Raises ClusterNotBegun until the database belongs to that cluster: a restored database has the former cluster's ID
    at first, and must not add to its backups or prune them.
    """
    cluster_id = own_cluster_id(settings)
    store = BackupStore(storage, settings.cluster, cluster_id)
    listing = store.listing()  # fails before the snapshot is made if the storage is unusable
    origin = database_origin(settings, cluster_id) if cluster_id else None
    if origin is None:
        raise ClusterNotBegun("the database does not belong to this host's cluster yet: start the node first")
    if listing.origin is None:
        store.record_origin(origin)
    return store


def is_in_log_here(settings: Settings, position: LogPosition) -> bool | None:
    """Return whether this host's cluster has committed an entry, or None if that is unknown.

    This is CommittedLog.contains() for processes other than the node. Raises DatabaseError.
    """
    try:
        return send(settings, ContainsEntry(position), timeout=TIMEOUT)
    except NodeUnavailable:
        return _is_in_directory(settings, position)


def _is_in_directory(settings: Settings, position: LogPosition) -> bool | None:
    if position.index > inspect_database(settings.database).applied_index:
        return None
    try:
        return LogPosition.of_base(describe_from_directory(settings, position.index, position.term)) == position
    except DifferentEntry:
        return False
    except BackupError:  # usually, the entry has been compacted
        return None


def verify_file(settings: Settings, path: Path, on_progress: Progress) -> SnapshotHeader:
    """Check the signature and checksums, then restore into a scratch database. Raises BackupError, OSError."""
    try:
        check_signature(path, signing_keys(settings.backup_secrets))
        header = verify_snapshot(path, on_progress)
        dry_run_snapshot(settings.database, path, on_progress, is_live=True)
    except RaftlogError as error:
        raise BackupError(str(error)) from error
    return header


def verify_storage(
    settings: Settings, cluster: StoredCluster, directory: Path, on_progress: Progress
) -> tuple[SnapshotHeader, int]:
    """Verify the newest backup of a cluster, and the archive after it, using a copy in `directory`.

    Return the backup's header, and the number of archived entries that follow the backup. Raises BackupError,
    WrongSignature.
    """
    keys = signing_keys(settings.backup_secrets)
    if not cluster.listing.snapshots:
        raise BackupError(f"there is no backup of cluster {cluster.store.cluster_id}. Create one with `raft backup`")
    plan = plan_restore(history_to_restore(cluster.store, cluster.listing), Goal(), keys)
    fetch_snapshot(plan.store, plan.snapshot, directory / "snapshot", on_progress)
    return verify_file(settings, directory / "snapshot", on_progress), sum(map(len, plan.entries(keys)))
