"""`raft restore`: builds the first node of a new cluster from a snapshot and the archived entries that follow it.

The data directory is created as if the log had been compacted up to the snapshot. The archived entries are appended up
to the goal, followed by a configuration with this node as the only voter. A sole voter commits its whole log, so the
node applies these entries at startup like any others.

The new cluster ID is written to the directory's metadata first and to the log last. A node refuses to start if the two
differ, so an interrupted restore is never mistaken for a complete one.

This code runs on a subcommand's main thread.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path

from django.conf import settings as django_settings

from raftlog.apply import features
from raftlog.conf import Settings
from raftlog.operations.backup.archive import read_stored_piece
from raftlog.operations.backup.cluster_ids import new_cluster_id
from raftlog.operations.backup.empty import keep_database, move_directory, now_stamp
from raftlog.operations.backup.new_cluster import begin_new_cluster, open_directory
from raftlog.operations.backup.store import BackupError, BackupStore, StoredPiece, StoredSnapshot
from raftlog.raft.consensus.configuration import Configuration
from raftlog.raft.consensus.entries import FEATURE_VERSION, EntryBatch
from raftlog.raft.log.data_directory import LOCK, METADATA
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.snapshots.file import Progress, SnapshotHeader, read_header, verify_snapshot
from raftlog.snapshots.make import check_installable, install_snapshot
from raftlog.snapshots.unreplicated import inspect_database
from raftlog.uploads.catalog import has_catalog
from raftlog.uploads.media import Media
from raftlog.uploads.snapshot import check_root, unpack_files

Keys = Sequence[bytes] | None  # one of these keys must have signed the files; None skips the check
Entries = Callable[[SnapshotHeader], Iterator[EntryBatch]]  # reads the entries after a snapshot


@dataclass(frozen=True, slots=True)
class Goal:
    """Where a restore stops: the last entry within both limits, if set. `time` is in microseconds since the epoch."""

    index: int | None = None
    time: int | None = None

    @property
    def is_set(self) -> bool:
        return self.index is not None or self.time is not None

    def cut(self, batch: EntryBatch) -> EntryBatch:
        """The part of `batch` that is not beyond the goal."""
        last_index = batch.last_index if self.index is None else min(batch.last_index, self.index)
        if (time := self.time) is not None:
            count = sum(run.count for run in takewhile(lambda run: run.log_time <= time, batch.runs))
            last_index = min(last_index, batch.first_index + count - 1)
        return batch.slice(batch.first_index, last_index)


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of a restore."""

    snapshot: SnapshotHeader
    last_index: int  # of the last archived entry, or of the snapshot if there is none
    last_log_time: int
    configuration: Configuration


def choose_snapshot(store: BackupStore, goal: Goal, name: str = "") -> StoredSnapshot:
    """The newest snapshot that is not beyond the goal. Raises BackupError.

    A snapshot has no entries from after its creation. The snapshot's name gives that time in whole seconds, so a second
    is added.
    """
    snapshots = [snapshot for snapshot in store.snapshots() if not name or snapshot.name == name]
    if not snapshots:
        raise BackupError(
            f"there is no backup {name or 'of this cluster'} in {store.directory}: see `raft backup --list`"
        )
    usable = [
        snapshot
        for snapshot in snapshots
        if (goal.index is None or snapshot.index <= goal.index)
        and (goal.time is None or (snapshot.made_at.timestamp() + 1) * 1e6 <= goal.time)
    ]
    if not usable:
        raise BackupError(
            f"the oldest backup, {snapshots[0].name}, was made after the requested point: choose a later one"
        )
    return usable[-1]


def choose_pieces(store: BackupStore, snapshot_index: int, goal: Goal, keys: Keys) -> list[StoredPiece]:
    """Return the contiguous pieces after a snapshot. Raises BackupError if one is missing before the goal."""
    chosen: list[StoredPiece] = []
    last_index = snapshot_index
    for piece in store.pieces():
        if piece.last_index <= last_index or (goal.index is not None and last_index >= goal.index):
            continue
        if piece.first_index > last_index + 1:
            if chosen and _reaches(store, chosen[-1], goal, keys):
                return chosen
            raise BackupError(
                f"entries {last_index + 1}-{piece.first_index - 1} are not in the archive {store.directory}, so "
                f"nothing after entry {last_index} can be restored from it; use --to-index {last_index}"
            )
        chosen.append(piece)
        last_index = piece.last_index
    if goal.index is not None and last_index < goal.index:
        raise BackupError(
            f"the archive {store.directory} ends at entry {last_index}, before entry {goal.index}. Restore it with "
            f"--to-index {last_index}"
        )
    return chosen


def _reaches(store: BackupStore, piece: StoredPiece, goal: Goal, keys: Keys) -> bool:
    """Whether the goal is a time within this piece."""
    last = read_stored_piece(store, piece, keys).batches[-1]
    return goal.time is not None and last.runs[-1].log_time > goal.time


def fetch_snapshot(store: BackupStore, stored: StoredSnapshot, path: Path, on_progress: Progress) -> None:
    """Copy a stored backup to `path`, and check that it is the one that its name says. Raises RaftlogError."""
    store.fetch(stored.name, path, on_progress)
    header = read_header(path)
    if (header.cluster_id, header.index) != (store.cluster_id, stored.index):
        raise BackupError(
            f"{stored.name} contains entry {header.index} of cluster {header.cluster_id}, so it was renamed or "
            "overwritten with another file. Use another copy of it, or an older backup (--backup)"
        )


def archived_entries(
    store: BackupStore, pieces: list[StoredPiece], snapshot: SnapshotHeader, goal: Goal, keys: Keys
) -> Iterator[EntryBatch]:
    """The entries after the snapshot up to the goal. Raises BackupError, WrongSignature."""
    last_index, last_term = snapshot.index, snapshot.term
    for stored in pieces:
        name, piece = stored.name, read_stored_piece(store, stored, keys)
        if piece.cluster_id != snapshot.cluster_id:
            raise BackupError(
                f"{name} belongs to cluster {piece.cluster_id}, but the backup belongs to {snapshot.cluster_id}: keep "
                "each cluster's files in a separate directory, as `raft backup` does"
            )
        if piece.batches[0].first_index == last_index + 1 and piece.previous_term != last_term:
            raise BackupError(
                f"{name} follows an entry of term {piece.previous_term}, but entry {last_index} has term "
                f"{last_term}, so it comes from another cluster's log. Restore the entries before it with "
                f"--to-index {last_index}"
            )
        for whole in piece.batches:
            if whole.last_index <= last_index:
                continue
            batch = whole.slice(last_index + 1, whole.last_index)
            if batch.first_index != last_index + 1 or batch.runs[0].term < last_term:
                raise BackupError(
                    f"{name}: its entries cannot follow entry {last_index} of term {last_term}. Stop before it with "
                    f"--to-index {last_index}"
                )
            kept = goal.cut(batch)
            if kept.payloads:
                yield kept
            if len(kept) < len(batch):
                return
            last_index, last_term = batch.last_index, batch.last_term


def refuse_data(settings: Settings) -> None:
    """Raise BackupError if this host already has a data directory or a database."""
    found = []
    if (settings.data_dir / METADATA).exists():
        found.append(f"a node's data directory in {settings.data_dir}")
    if inspect_database(settings.database).tables:
        found.append(f"tables in DATABASES[{settings.database!r}]")
    if found:
        raise BackupError(f"this host has {' and '.join(found)}: pass --replace to move them aside first")


def refuse_unusable(settings: Settings, path: Path, entries: Entries, on_progress: Progress) -> None:
    """Read the snapshot and the entries after it, and change nothing. Raises RaftlogError, OSError."""
    header = verify_snapshot(path, on_progress)
    if header.cluster != settings.cluster:
        raise BackupError(
            f"{path.name} belongs to cluster {header.cluster!r}, but RAFTLOG['CLUSTER'] is {settings.cluster!r}: "
            "set it to the backup's name"
        )
    check_installable(settings.database, path, header)
    if header.files.size:
        check_root(Media(settings.data_dir, django_settings.MEDIA_ROOT))
    for batch in entries(header):
        for index, payload in enumerate(batch.payloads, batch.first_index):
            version = features.decode(payload) if payload[0] == FEATURE_VERSION else 0
            if text := features.refusal(f"archived entry {index}", version):
                raise BackupError(f"{text}. To stop before that entry, use --to-index {index - 1}")


def restore(
    settings: Settings,
    path: Path,
    entries: Entries,
    on_progress: Progress,
    note: Callable[[str], None] = lambda text: None,
    *,
    replace: bool = False,
    replaced_incarnations: tuple[str, ...] = (),
    drill: bool = False,
) -> Restored:
    """Create this host's data directory and database from the snapshot at `path` and the entries after that snapshot.

    With `replace`, the old ones are moved aside once the new database is complete, and `note` is called for each. The
    caller must have run check_signature() and refuse_unusable(). Raises BackupError, WrongSignature,
    SnapshotError, StorageError, OSError, DirectoryInUse.
    """
    stamp, had_files = now_stamp(), has_catalog(settings.data_dir)

    def move_aside() -> None:
        for text in keep_database(settings, stamp):
            note(text)

    with ExitStack() as stack:
        if settings.data_dir.exists():  # no process may become the node while its database is replaced
            stack.callback(RealFileSystem().lock(str(settings.data_dir / LOCK)).release)
        header = install_snapshot(settings.database, path, on_progress, move_aside)
    if replace:
        for text in move_directory(settings, stamp):
            note(text)
    with open_directory(
        settings,
        cluster_id=new_cluster_id(drill=drill),
        new_incarnation=uuid.uuid4().hex,
        replaced_incarnations=replaced_incarnations,
    ) as storage:
        # The catalog is new, so every file that the backup lacks or has with other contents is moved aside.
        unpack_files(
            Media(settings.data_dir, django_settings.MEDIA_ROOT, note), path, header.files, had_files=had_files
        )
        storage.log.reset_to(header.base)
        last_term, last_log_time = header.base.term, header.base.log_time
        for batch in entries(header):
            storage.log.append(batch)
            last_term, last_log_time = batch.last_term, batch.runs[-1].log_time
        storage.log.sync()
        last_index, last_term = storage.log.last_index, max(last_term, header.base.committed_in)
        configuration = begin_new_cluster(
            storage,
            header.cluster_id,
            settings.address,
            last_term=last_term,
            last_log_time=last_log_time,
            shared_index=last_index,
        )
    return Restored(header, last_index, last_log_time, configuration)
