"""Copies everything that a restore needs to this host, so that the storage cannot fail once data has been replaced."""

from collections.abc import Iterator
from pathlib import Path
from typing import IO, Final

import msgspec

from raftlog.contrib.backups.archive import Keys
from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.names import StoredSnapshot
from raftlog.contrib.backups.plan import RestorePlan
from raftlog.contrib.backups.store import BackupStore
from raftlog.operations.inspection.committed_log import LogPosition
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.snapshots.file import read_header
from raftlog.snapshots.progress import Progress

_LENGTH_BYTES: Final = 8


def fetch_snapshot(store: BackupStore, stored: StoredSnapshot, path: Path, on_progress: Progress) -> None:
    """Copy a stored backup to `path`, and check that it is the one that its name says. Raises RaftlogError."""
    store.storage.fetch(store.path_of(stored), path, on_progress)
    header = read_header(path)
    if (header.cluster_id, LogPosition.of_base(header.base)) != (store.cluster_id, stored.last):
        raise BackupError(
            f"{stored.name} contains entry {header.index} of cluster {header.cluster_id}, so it was renamed or "
            "overwritten with another file. Use another copy of it, or an older backup (--backup)"
        )


def fetch_entries(plan: RestorePlan, keys: Keys, file: IO[bytes], on_progress: Progress) -> None:
    """Write the plan's entries to `file`. The progress counts entries. Raises RaftlogError, OSError."""
    start = plan.snapshot.last.index
    for batch in plan.entries(keys):
        data = msgspec.msgpack.encode(batch)
        file.write(len(data).to_bytes(_LENGTH_BYTES) + data)
        on_progress(batch.last_index - start, plan.last_index - start)


def fetched_entries(file: IO[bytes]) -> Iterator[EntryBatch]:
    """Read what fetch_entries() has written."""
    file.seek(0)
    while length := file.read(_LENGTH_BYTES):
        yield msgspec.msgpack.decode(file.read(int.from_bytes(length)), type=EntryBatch)
