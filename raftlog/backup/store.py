"""Keeps backups in one of Django's STORAGES, for the leader's schedule and the verbs: snapshots and pieces of the log.

    <cluster>/<cluster id>/snapshot-<index>-<when>.raftlog
    <cluster>/<cluster id>/log-<first index>-<last index>.entries

The names say all that a listing must tell, because object stores list only names. A cluster that was recovered or
restored has another id, and so a folder of its own.

It runs on the main thread of a verb, or on a thread of schedule.py. No lock keeps them apart.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple, cast

from django.core.files import File
from django.core.files.storage import FileSystemStorage, InvalidStorageError, Storage, storages

from raftlog.exceptions import RaftlogError
from raftlog.snapshots.file import Progress, SnapshotHeader, ignore_progress, rename_durably

_SNAPSHOT: Final = re.compile(r"snapshot-(\d{20})-(\d{8}T\d{6}Z)\.raftlog")
_PIECE: Final = re.compile(r"log-(\d{20})-(\d{20})\.entries")
_PART: Final = re.compile(r"(?:snapshot|log-\d{20})-(\d{20}).*\.part")  # either kind, while it is saved
COPY_BYTES: Final = 1 << 20


class BackupError(RaftlogError):
    """A backup could not be made, found or read; the text says why."""


class StoredSnapshot(NamedTuple):
    name: str  # within the cluster's folder
    index: int  # type: ignore[assignment]  # hides tuple.index
    made_at: datetime


class StoredPiece(NamedTuple):
    name: str
    first_index: int
    last_index: int


class BackupStore:
    """The folder of one cluster in a storage. All methods raise BackupError in place of the storage's own errors."""

    def __init__(self, storage: Storage, cluster: str, cluster_id: str) -> None:
        self.storage = storage
        self.folder = f"{cluster}/{cluster_id}"
        self.cluster_id = cluster_id

    def snapshots(self) -> list[StoredSnapshot]:
        """Ascending by index."""
        return [StoredSnapshot(m[0], int(m[1]), datetime.fromisoformat(m[2])) for m in self._named(_SNAPSHOT)]

    def pieces(self) -> list[StoredPiece]:
        """Ascending by index."""
        return [StoredPiece(m[0], int(m[1]), int(m[2])) for m in self._named(_PIECE)]

    def _named(self, pattern: re.Pattern[str]) -> list[re.Match[str]]:
        """The numbers in names have a fixed width. So the order of the names is that of the indices."""
        return [match for name in _listing(self.storage, self.folder)[1] if (match := pattern.fullmatch(name))]

    def save(self, name: str, source: BinaryIO) -> None:
        """Store all of `source` under `name`. This replaces a file of that name, which may be incomplete.

        An object store shows a file only when it is whole. A file system gets it under another name first.
        """
        whole, size = f"{self.folder}/{name}", source.seek(0, os.SEEK_END)
        target = f"{whole}.part" if isinstance(self.storage, FileSystemStorage) else whole
        source.seek(0)
        with _errors(self.folder):
            if self.storage.exists(target):  # else Django would store it under another name
                self.storage.delete(target)
            saved = target
            try:
                saved = self.storage.save(target, File(source, name=target))
                if saved != target or self.storage.size(target) != size:
                    raise BackupError(f"{target} was stored incomplete, or as {saved}. Make room there, and try again")
                if target != whole:
                    rename_durably(Path(self.storage.path(target)), Path(self.storage.path(whole)))
            except BaseException:
                with contextlib.suppress(Exception):  # by its name alone, a part would pass for the whole file
                    self.storage.delete(saved)
                raise

    def opened(self, name: str) -> BinaryIO:
        """The caller closes the file."""
        with _errors(self.folder):
            return cast(BinaryIO, self.storage.open(f"{self.folder}/{name}", "rb"))

    def fetch(self, name: str, path: Path, on_progress: Progress = ignore_progress) -> None:
        """Copy a stored file to `path`."""
        with _errors(self.folder):
            total = self.storage.size(f"{self.folder}/{name}")
            path.touch(mode=0o600)
            with self.opened(name) as source, path.open("wb") as target:
                while block := source.read(COPY_BYTES):
                    target.write(block)
                    on_progress(target.tell(), total)

    def prune(self, keep: int) -> list[str]:
        """Keep the newest `keep` snapshots and the pieces that follow the oldest of them. Returns what was deleted."""
        snapshots = self.snapshots()
        old = snapshots[:-keep] if keep else []
        if not old:
            return []
        oldest = snapshots[-keep].index
        names = [snapshot.name for snapshot in old]
        names += [piece.name for piece in self.pieces() if piece.last_index <= oldest]
        names += [part[0] for part in self._named(_PART) if int(part[1]) <= oldest]  # left by a kill
        with _errors(self.folder):
            for name in names:
                self.storage.delete(f"{self.folder}/{name}")
        return names


@contextlib.contextmanager
def _errors(folder: str) -> Iterator[None]:
    try:
        yield
    except BackupError:
        raise
    except Exception as error:  # each storage has errors of its own
        raise BackupError(
            f"storage {folder}: {type(error).__name__}: {error}. Look whether the storage can be reached and "
            "written, and try again"
        ) from error


def _listing(storage: Storage, folder: str) -> tuple[list[str], list[str]]:
    """The folders and the files in `folder`, sorted by name."""
    with _errors(folder):
        try:
            folders, files = storage.listdir(folder)
        except FileNotFoundError:  # a file system has no folder yet
            return [], []
    return sorted(folders), sorted(files)


def open_storage_named(alias: str) -> Storage:
    """Raises BackupError."""
    try:
        return storages[alias]
    except InvalidStorageError as error:
        raise BackupError(
            f"STORAGES has no {alias!r}, or it cannot be used ({error}). Correct STORAGES in the settings, "
            "or name another storage"
        ) from error


def stores_of(storage: Storage, cluster: str) -> list[BackupStore]:
    """The stores of all clusters of this name that have files in the storage. Raises BackupError."""
    return [BackupStore(storage, cluster, cluster_id) for cluster_id in _listing(storage, cluster)[0]]


def snapshot_name(header: SnapshotHeader) -> str:
    when = datetime.fromtimestamp(header.created_at / 1e6, UTC)
    return f"snapshot-{header.index:020d}-{when:%Y%m%dT%H%M%SZ}.raftlog"


def piece_name(first_index: int, last_index: int) -> str:
    return f"log-{first_index:020d}-{last_index:020d}.entries"
