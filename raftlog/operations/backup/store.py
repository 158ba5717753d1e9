"""Stores snapshots and archived log pieces in one of Django's STORAGES, for scheduled backups and subcommands.

    <cluster>/<cluster id>/snapshot-<index>-<when>.raftlog
    <cluster>/<cluster id>/log-<first index>-<last index>.entries

File names carry everything a listing needs, because object stores list only names. A recovered or restored cluster has
a new ID, and therefore its own directory.

This code runs on a subcommand's main thread or on the threads in schedule.py, with no locking between them.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple, cast

from django.core.files import File
from django.core.files.storage import FileSystemStorage, InvalidStorageError, Storage, storages

from raftlog.exceptions import RaftlogError
from raftlog.raft.log.access import create_private, own_as_directory
from raftlog.snapshots.file import Progress, SnapshotHeader, ignore_progress, rename_durably
from raftlog.utils.redaction import without_credentials

_SNAPSHOT: Final = re.compile(r"snapshot-(\d{20})-(\d{8}T\d{6}Z)\.raftlog")
_PIECE: Final = re.compile(r"log-(\d{20})-(\d{20})\.entries")
_PART: Final = re.compile(r"(?:snapshot|log-\d{20})-(\d{20}).*\.part")  # either kind, while it is saved
COPY_BYTES: Final = 1 << 20


class BackupError(RaftlogError):
    """A backup could not be created, found or read, or a database could not be adopted."""


class StoredSnapshot(NamedTuple):
    name: str  # within the cluster's directory
    index: int  # type: ignore[assignment]  # hides tuple.index
    made_at: datetime


class StoredPiece(NamedTuple):
    name: str
    first_index: int
    last_index: int


class BackupStore:
    """One cluster's directory in a storage. All methods convert the storage's own exceptions to BackupError."""

    def __init__(self, storage: Storage, cluster: str, cluster_id: str) -> None:
        self.storage = storage
        self.directory = f"{cluster}/{cluster_id}"
        self.cluster_id = cluster_id

    def snapshots(self) -> list[StoredSnapshot]:
        """Ascending by index."""
        return [StoredSnapshot(m[0], int(m[1]), datetime.fromisoformat(m[2])) for m in self._named(_SNAPSHOT)]

    def pieces(self) -> list[StoredPiece]:
        """Ascending by index."""
        return [StoredPiece(m[0], int(m[1]), int(m[2])) for m in self._named(_PIECE)]

    def _named(self, pattern: re.Pattern[str]) -> list[re.Match[str]]:
        """Return the matching names in index order, which is name order because the numbers have a fixed width."""
        return [match for name in _listing(self.storage, self.directory)[1] if (match := pattern.fullmatch(name))]

    def save(self, name: str, source: BinaryIO) -> None:
        """Store all of `source` under `name`, replacing any existing (possibly incomplete) file.

        An object store shows a file only once it is complete. On a file system, the file is written under a temporary
        name.
        """
        whole, size = f"{self.directory}/{name}", source.seek(0, os.SEEK_END)
        target = f"{whole}.part" if isinstance(self.storage, FileSystemStorage) else whole
        source.seek(0)
        with _errors(self.directory):
            if target != whole:
                self._make_private_directory()
            if self.storage.exists(target):  # else Django would store the file under another name
                self.storage.delete(target)
            saved = target
            try:
                saved = self.storage.save(target, File(source, name=target))
                if saved != target or self.storage.size(target) != size:
                    raise BackupError(f"{target} was stored incompletely, or as {saved}. Free up space and try again")
                if target != whole:
                    _restrict(Path(self.storage.path(target)), 0o600 | self._group_mode)
                    rename_durably(Path(self.storage.path(target)), Path(self.storage.path(whole)))
            except BaseException:
                with contextlib.suppress(Exception):  # a partial file could be mistaken for a complete one
                    self.storage.delete(saved)
                raise

    @property
    def _group_mode(self) -> int:
        """The group's bits of the storage's own `file_permissions_mode`. FILE_UPLOAD_PERMISSIONS does not count."""
        return int(getattr(self.storage, "_file_permissions_mode", None) or 0) & 0o060

    def _make_private_directory(self) -> None:
        """Django gives a file the mode of an upload, so the directory must keep others out (rule: private copies)."""
        mode = 0o700 | self._group_mode | (stat.S_IXGRP if self._group_mode else 0)
        own = Path(self.storage.path(self.directory))
        for missing in [each for each in reversed(own.parents) if not each.exists()]:
            missing.mkdir(mode=0o700, exist_ok=True)
            _restrict(missing, mode)
        own.mkdir(mode=0o700, exist_ok=True)
        _restrict(own, mode)

    def opened(self, name: str) -> BinaryIO:
        """The caller closes the file."""
        with _errors(self.directory):
            return cast(BinaryIO, self.storage.open(f"{self.directory}/{name}", "rb"))

    def fetch(self, name: str, path: Path, on_progress: Progress = ignore_progress) -> None:
        """Copy a stored file to `path`."""
        with _errors(self.directory):
            total = self.storage.size(f"{self.directory}/{name}")
            create_private(path)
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
        with _errors(self.directory):
            for name in names:
                self.storage.delete(f"{self.directory}/{name}")
        return names


def _restrict(path: Path, mode: int) -> None:
    """Set the mode, unless `path` belongs to another user. A file of root's goes to the owner of its directory."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        found = os.fstat(descriptor)
        if found.st_uid == os.geteuid():
            os.fchmod(descriptor, mode | found.st_mode & stat.S_ISGID)
            if stat.S_ISREG(found.st_mode):
                own_as_directory(descriptor, str(path))
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def _errors(directory: str) -> Iterator[None]:
    try:
        yield
    except BackupError:
        raise
    except Exception as error:  # each storage backend has its own exceptions
        raise BackupError(
            f"storage {directory}: {type(error).__name__}: {without_credentials(str(error))}. Check that the storage "
            "is reachable and writable, and try again"
        ) from error


def _listing(storage: Storage, directory: str) -> tuple[list[str], list[str]]:
    """The directories and the files in `directory`, sorted by name."""
    with _errors(directory):
        try:
            directories, files = storage.listdir(directory)
        except FileNotFoundError:  # on a file system, the directory may not exist yet
            return [], []
    return sorted(directories), sorted(files)


def open_storage_named(alias: str) -> Storage:
    """Return the storage with this alias in STORAGES. Raises BackupError."""
    try:
        storage = storages[alias]
    except InvalidStorageError as error:
        raise BackupError(
            f"STORAGES has no {alias!r}, or it cannot be used ({error}). Correct STORAGES in the settings, "
            "or name another storage"
        ) from error
    if hasattr(storage, "is_replicated"):
        raise BackupError(f"STORAGES[{alias!r}] is replicated, so backups would contain each other: name another one")
    return storage


def stores_of(storage: Storage, cluster: str) -> list[BackupStore]:
    """The stores of all clusters of this name that have files in the storage. Raises BackupError."""
    return [BackupStore(storage, cluster, cluster_id) for cluster_id in _listing(storage, cluster)[0]]


def snapshot_name(header: SnapshotHeader) -> str:
    when = datetime.fromtimestamp(header.created_at / 1e6, UTC)
    return f"snapshot-{header.index:020d}-{when:%Y%m%dT%H%M%SZ}.raftlog"


def piece_name(first_index: int, last_index: int) -> str:
    return f"log-{first_index:020d}-{last_index:020d}.entries"
