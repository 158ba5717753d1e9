"""Creates and verifies backups. A backup is a snapshot of the live database, saved to a file or a Django storage.

This code runs on a subcommand's main thread, or on one of the threads in schedule.py.
"""

from __future__ import annotations

from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

import msgspec
from django.core.files.storage import Storage

from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.exceptions.storage import DirectoryInUse, StorageError
from raftlog.operations.ask import ask
from raftlog.operations.backup.restore import Goal, archived_entries, choose_pieces, choose_snapshot, fetch_snapshot
from raftlog.operations.backup.store import BackupError, BackupStore, snapshot_name
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.log import open_for_reading
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.raft.log.interface import LogStore
from raftlog.raft.log.raft_log import load_raft_log
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.snapshots.file import Progress, SnapshotHeader, check_signature, verify_snapshot
from raftlog.snapshots.make import Describe, dry_run_snapshot, make_snapshot
from raftlog.snapshots.signing import signing_keys

# The request by which another process asks a node for an entry: {"index"} -> LogBase as plain data.
DESCRIBE_ENTRY: Final = "describe_entry"
OUTGOING: Final = "outgoing"  # directory in DATA_DIR for snapshots waiting to be uploaded
TIMEOUT: Final = 10.0  # seconds to wait for the node's response


def describe_applied(state: ConsensusState, store: LogStore, index: int) -> LogBase:
    """Describe an entry that this node has applied, using its log.

    Acquires the monitor. Raises BackupError if the log has been compacted beyond that entry.
    """
    try:
        with state.monitor:
            base = state.raft.base_at(index)
    except (IndexError, ValueError) as error:
        raise BackupError(
            f"the log does not contain entry {index}, which the database applied last: try again ({error})"
        ) from error
    return _with_log_time(store, base)


def _with_log_time(store: LogStore, base: LogBase) -> LogBase:
    """Return `base` with the exact log time of the base's entry, if the entry is still in the log."""
    if base.index < store.first_index:
        return base
    run = store.read(base.index, base.index, 1).runs[0]
    return msgspec.structs.replace(base, log_time=run.log_time)


def describe_here(settings: Settings) -> Describe:
    """Return a Describe for processes other than the node.

    The function asks the node or, if the node is stopped, reads the node's log.
    """

    def describe(index: int, term: int) -> LogBase:
        try:
            return msgspec.convert(ask(settings, DESCRIBE_ENTRY, {"index": index}, timeout=TIMEOUT), LogBase)
        except NodeUnavailable:
            return describe_from_directory(settings, index, term)

    return describe


def describe_from_directory(settings: Settings, index: int, term: int) -> LogBase:
    """Raises BackupError if the data directory cannot be read, or if its log has a different entry at `index`."""
    try:
        with closing(open_for_reading(settings.data_dir)) as store:
            log = load_raft_log(store)
            if log.term_at(index) != term:
                raise BackupError(
                    f"the log in {settings.data_dir} does not belong to the database: see `raft check-host`"
                )
            return _with_log_time(store, msgspec.structs.replace(log.base_at(index), committed_in=term))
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
    settings: Settings, storage: Storage, describe: Describe, on_progress: Progress, keep: int | None
) -> tuple[SnapshotHeader, str, list[str]]:
    """Create a snapshot in DATA_DIR, move it to the storage, and keep the newest `keep` backups (all if None).

    Returns the header, the name in the storage, and the names of the files that were deleted. Raises BackupError,
    SnapshotError, OSError.
    """
    directory = settings.data_dir / OUTGOING
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    try:
        lock = RealFileSystem().lock(str(directory / "lock"))
    except DirectoryInUse as error:
        raise BackupError(f"another backup is in progress in {directory}: try again when it has finished") from error
    path = directory / "snapshot-new"
    with ExitStack() as stack:
        stack.callback(lock.release)
        stack.callback(path.unlink, missing_ok=True)
        for left in directory.glob("snapshot-*"):
            left.unlink()
        header = make_snapshot(settings.database, path, describe, on_progress=on_progress)
        if not header.cluster_id:
            raise BackupError("the database does not belong to a cluster yet: start the node first")
        name = snapshot_name(header)
        store = BackupStore(storage, settings.cluster, header.cluster_id)
        store.save(name, stack.enter_context(path.open("rb")))
    return header, name, store.prune(keep) if keep else []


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
    settings: Settings, store: BackupStore, directory: Path, on_progress: Progress
) -> tuple[SnapshotHeader, int]:
    """Verify the newest backup in `store`, and the archive after it, using a copy in `directory`.

    Returns the backup's header, and the number of archived entries that follow the backup. Raises BackupError,
    WrongSignature.
    """
    snapshot = choose_snapshot(store, Goal())
    fetch_snapshot(store, snapshot, directory / "snapshot", on_progress)
    header = verify_file(settings, directory / "snapshot", on_progress)
    keys = signing_keys(settings.backup_secrets)
    pieces = choose_pieces(store, snapshot.index, Goal(), keys)
    return header, sum(map(len, archived_entries(store, pieces, header, Goal(), keys)))
