"""Opens a data directory: its lock, its metadata, the hard state and the log."""

import contextlib
import errno
import os
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

import msgspec

from raftlog.exceptions.storage import DiskFull, IdentityMismatch, LogDamaged, StorageError, StorageFailed
from raftlog.raft.consensus.state import HardState
from raftlog.raft.log.data_directory import (
    BASE,
    FORMAT,
    HARD_STATE,
    LOCK,
    METADATA,
    TEMPORARY,
    Metadata,
    check_identity,
    damaged,
    gone,
    load_metadata,
    save_metadata,
    segment_name,
)
from raftlog.raft.log.filesystem import SECTOR_BYTES, FileSystem, PathLock, RealFileSystem
from raftlog.raft.log.hard_state import HARD_STATE_SLOTS, DurableHardState, open_hard_state
from raftlog.raft.log.log_base import BASE_SLOTS, BaseRecord
from raftlog.raft.log.recovery import list_segments
from raftlog.raft.log.scan import Scanner
from raftlog.raft.log.segment import create_segment, publish_segment
from raftlog.raft.log.segmented_log import SEGMENT_BYTES, SegmentedLog, segment_sectors

# How many times open_for_reading() reads a directory that is in use before reporting damage.
_READ_ATTEMPTS: Final = 3


@dataclass(slots=True)
class Storage:
    """An open data directory, owned by this process. `log` and `hard_state` each have one writer at a time."""

    directory: str
    log: SegmentedLog
    hard_state: DurableHardState
    metadata: Metadata  # as on disk. replace_cluster_id() replaces this as a whole, so readers need no lock
    filesystem: FileSystem
    _lock: PathLock

    def set_cluster_id(self, cluster_id: str) -> None:
        """Record the cluster ID durably, unless it is already recorded.

        Raises IdentityMismatch if the directory has a different ID, or StorageFailed.
        """
        if self.metadata.cluster_id == cluster_id:
            return
        if self.metadata.cluster_id:
            raise IdentityMismatch(
                f"{self.directory}/{METADATA} belongs to cluster_id {self.metadata.cluster_id!r}, not {cluster_id!r}. "
                "Give this node its own directory"
            )
        self.replace_cluster_id(cluster_id)

    def replace_cluster_id(self, cluster_id: str) -> None:
        """Record the cluster ID, overwriting any other, for a new cluster that takes over an existing log."""
        metadata = msgspec.structs.replace(self.metadata, cluster_id=cluster_id)
        with _storage_errors(self.directory):
            save_metadata(self.filesystem, self.directory, metadata)
        self.metadata = metadata

    def check_in_place(self) -> None:
        """Raise StorageFailed unless the directory still has this node's files (rule: files in place). Thread-safe."""
        self.log.check_in_place()
        with _storage_errors(self.directory):
            self.hard_state.check_in_place()
        for name in (METADATA, BASE, LOCK):
            if not self.filesystem.exists(path := f"{self.directory}/{name}"):
                raise gone(path)

    def close(self) -> None:
        """Release the directory. Idempotent. Nothing may be written afterwards."""
        self.log.close()
        self.hard_state.close()
        self._lock.release()


def open_storage(
    directory: str | os.PathLike[str],
    *,
    node_id: str,
    cluster: str = "",
    cluster_id: str = "",
    new_incarnation: str = "",
    replaced_incarnations: tuple[str, ...] = (),
    filesystem: FileSystem | None = None,
    segment_bytes: int = SEGMENT_BYTES,
) -> Storage:
    """Lock a node's data directory, create it if necessary, and recover to a durable state.

    Args:
        directory: Created, with its parents, if it does not exist.
        node_id, cluster, cluster_id: The expected owner. Pass "" for an unknown cluster or cluster_id.
        new_incarnation: 32 hex digits (a new uuid4), used only if this call creates the directory.
        replaced_incarnations: See Metadata. Also used only for a new directory.
        filesystem: Defaults to the real file system.
        segment_bytes: The size of new segment files, at least 4096.

    Raises:
        DirectoryInUse: Another process holds the lock.
        IdentityMismatch: The directory belongs to another node or cluster.
        LogDamaged: A file is corrupt. Nothing was changed.
        DiskFull, StorageFailed: The directory could not be created or read.
    """
    disk = filesystem or RealFileSystem()
    path = os.fspath(directory)
    with _storage_errors(path), contextlib.ExitStack() as on_failure:
        if not disk.exists(path):
            disk.make_directory(path)
            disk.sync_directory(os.path.dirname(path) or ".")
        lock = disk.lock(f"{path}/{LOCK}")
        on_failure.callback(lock.release)
        if not disk.exists(f"{path}/{METADATA}"):
            new = Metadata(FORMAT, cluster, cluster_id, node_id, new_incarnation, replaced_incarnations)
            _create(disk, path, new, segment_bytes)
        metadata = load_metadata(disk, path)
        check_identity(f"{path}/{METADATA}", metadata, node_id=node_id, cluster=cluster, cluster_id=cluster_id)
        hard_state = open_hard_state(disk, path)
        on_failure.callback(hard_state.close)
        log = SegmentedLog(disk, path, segment_bytes, writable=True)
        storage = Storage(path, log, hard_state, metadata, disk, lock)
        if cluster_id:
            storage.set_cluster_id(cluster_id)
        on_failure.pop_all()
    return storage


def open_for_reading(directory: str | os.PathLike[str], filesystem: FileSystem | None = None) -> SegmentedLog:
    """Open the log read-only, even while its owner is running. The caller must close the log.

    This takes no lock and does not see entries that are appended later. Any attempt to write raises StorageFailed.
    Raises LogDamaged or OSError.
    """
    disk = filesystem or RealFileSystem()
    path = os.fspath(directory)
    for _ in range(_READ_ATTEMPTS - 1):
        # The owner may have been writing or removing a file, so retry before reporting damage.
        with contextlib.suppress(LogDamaged, FileNotFoundError):
            return SegmentedLog(disk, path, SEGMENT_BYTES, writable=False)
    return SegmentedLog(disk, path, SEGMENT_BYTES, writable=False)


def is_unused(disk: FileSystem, path: str) -> bool:
    """Return whether open_storage() would create the directory's files.

    Raises LogDamaged if only the metadata is missing.
    """
    if disk.exists(f"{path}/{METADATA}"):
        return False
    if disk.exists(path):
        _leftovers(disk, path)
    return True


def _create(disk: FileSystem, path: str, metadata: Metadata, segment_bytes: int) -> None:
    """Remove what an interrupted attempt left behind, then create a node's files, writing the metadata last."""
    for name in _leftovers(disk, path):
        disk.remove(f"{path}/{name}")
    HARD_STATE_SLOTS.create(disk, path, HardState())
    BASE_SLOTS.create(disk, path, BaseRecord())
    create_segment(disk, path, 1, 1, 1, segment_sectors(disk, path, max(segment_bytes, 4096))).close()
    publish_segment(disk, path, 1, 1)
    save_metadata(disk, path, metadata)


def _leftovers(disk: FileSystem, path: str) -> list[str]:
    """Return the files left by an interrupted _create(). Raises LogDamaged if they contain an entry or a vote."""
    names = disk.list_directory(path)
    segments = list_segments(disk, path)
    blank = True
    if HARD_STATE in names:
        found = open_hard_state(disk, path)
        blank = found.load() == HardState()
        found.close()
    if segments and blank:
        blank = segments == [(1, 1)] and _is_blank(disk, f"{path}/{segment_name(1, 1)}")
    if not blank:
        raise damaged(f"{path}/{METADATA}", "the file is missing, though the directory holds a log or a vote")
    wanted = {HARD_STATE, BASE, *(segment_name(*segment) for segment in segments)}
    return [name for name in names if name in wanted or name.endswith(TEMPORARY)]


def _is_blank(disk: FileSystem, path: str) -> bool:
    """Return whether no record was ever written into the segment."""
    with contextlib.closing(disk.open(path)) as file:
        sectors = file.size() // SECTOR_BYTES
        return next(Scanner(file, 1, sectors).nonzero_sectors(1, sectors), None) is None


@contextlib.contextmanager
def _storage_errors(path: str) -> Iterator[None]:
    """Convert an OSError to a StorageError."""
    try:
        yield
    except OSError as error:
        kind: type[StorageError] = DiskFull if error.errno in (errno.ENOSPC, errno.EDQUOT) else StorageFailed
        advice = "Free some disk space" if kind is DiskFull else "Check the disk and the directory's owner and mode"
        raise kind(f"{path} could not be opened or written: {error}. {advice}") from error
