"""The checks of the data directory and the database before a node starts. `raft check-host` runs them too."""

from contextlib import closing

from raftlog.apply.metadata.position import check_position
from raftlog.conf import Settings
from raftlog.conf.locations import sqlite_file
from raftlog.exceptions.storage import StorageError
from raftlog.operations.recovery.copies import refuse_copy
from raftlog.raft.consensus.log import RaftLog
from raftlog.raft.log.data_directory import HARD_STATE, METADATA, check_identity, load_metadata
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.raft.log.hard_state import read_hard_state
from raftlog.raft.log.raft_log import load_raft_log
from raftlog.raft.log.storage import Storage, is_unused, open_for_reading
from raftlog.snapshots.unreplicated import inspect_database, refuse_unreplicated


def check_before_opening(settings: Settings) -> None:
    """Refuse a database before the node creates the data directory, or asks another process to release it."""
    _refuse_missing_volume(settings)
    if (settings.data_dir / METADATA).exists():
        refuse_copy(settings)
    else:
        refuse_unreplicated(settings)


def check_start(settings: Settings, storage: Storage | None = None) -> None:
    """Raise the error with which the node refuses to start, if any. This changes nothing and takes no lock.

    A node passes the `storage` that it has opened. Raises DatabaseNotAdopted, StorageError, DatabaseError, OSError.
    """
    _refuse_missing_volume(settings)
    refuse_copy(settings)
    check_database(settings, storage)


def _refuse_missing_volume(settings: Settings) -> None:
    """Raise StorageError if the database links into a missing directory, where the node would start afresh."""
    file = sqlite_file(settings.database)
    if file is None or file.resolve().parent.is_dir():
        return
    if link := next((path for path in (file, *file.parents) if path.is_symlink() and not path.exists()), None):
        raise StorageError(
            f"{link} is a link, and {file.resolve().parent} does not exist. Mount or create that directory"
        )


def check_database(settings: Settings, storage: Storage | None) -> None:
    """Raise an error unless the log could be applied to the database, wherever that is. See check_start()."""
    refuse_unreplicated(settings)
    found = inspect_database(settings.database)  # before the log is read, because both may be advancing
    if storage is None:
        log, cluster_id, recovery_id = _read_directory(settings)
    elif found.applied_index < storage.log.base.index:
        return  # the node first completes the installation of a snapshot, and checks the position then
    else:
        log, cluster_id = load_raft_log(storage.log), storage.metadata.cluster_id
        recovery_id = storage.hard_state.load().recovery_id
    check_position(found, log, cluster_id, may_be_ahead=recovery_id != 0)


def _read_directory(settings: Settings) -> tuple[RaftLog, str, int]:
    """Return the log, the cluster ID and the recovery ID that open_storage() would find."""
    disk, path = RealFileSystem(), str(settings.data_dir)
    if is_unused(disk, path):
        return RaftLog(), "", 0
    metadata = load_metadata(disk, path)
    check_identity(f"{path}/{METADATA}", metadata, node_id=settings.node_id, cluster=settings.cluster, cluster_id="")
    with closing(disk.open(f"{path}/{HARD_STATE}")) as file:
        _, hard_state = read_hard_state(f"{path}/{HARD_STATE}", file)
    with closing(open_for_reading(path)) as store:
        return load_raft_log(store), metadata.cluster_id, hard_state.recovery_id
