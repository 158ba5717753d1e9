"""One host's MEDIA_ROOT, and the contents that it keeps in DATA_DIR while they have no name there.

Unless it says otherwise, each method is durable on return, and can be repeated after a crash at any point. None of
them decides a result: whatever is in the way was not put there by raftlog, and is moved aside. Symbolic links are never
followed.

Methods raise OSError. Only one thread at a time may change anything.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
import tempfile
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final

from django.apps import apps
from django.conf import settings
from django.core.files.storage import FileSystemStorage, default_storage, storages
from django.db.models import FileField
from django.utils.module_loading import import_string

from raftlog.raft.log.access import own_as_directory
from raftlog.raft.log.filesystem import RealFileSystem, sync_file
from raftlog.raft.log.large_files import flush_file, open_flushed
from raftlog.raft.server.background_flush import flushing_in_background
from raftlog.uploads.change import CHUNK_BYTES, LOST_AND_FOUND, TEMPORARY, parents_of

DIRECTORY: Final = "files"  # in DATA_DIR
# Files that only keep a directory in version control or hide its contents from version control, and so arrive with the
# code.
_PLACEHOLDERS: Final = frozenset({b".gitkeep", b".gitignore", b".hgkeep", b".keep", b".placeholder", b".empty"})

_file_system = RealFileSystem()


def local_storages() -> Iterator[Any]:
    """Yield each of STORAGES that is a FileSystemStorage. Others may be slow to create."""
    for alias, options in settings.STORAGES.items():
        with contextlib.suppress(Exception):  # Django reports the error when the storage is used
            if issubclass(import_string(options["BACKEND"]), FileSystemStorage):
                yield storages[alias]


def is_configured() -> bool:
    """Return whether one of STORAGES, or the storage of a model's field, is a ReplicatedStorage."""
    models = apps.get_models() if apps.models_ready else []  # a write can start a node while models are imported
    of_fields = [field.storage for model in models for field in model._meta.fields if isinstance(field, FileField)]
    # Asking the default storage would create it, and local_storages() has it if it is replicated.
    of_fields = [storage for storage in of_fields if storage is not default_storage]
    return any(hasattr(storage, "is_replicated") for storage in (*local_storages(), *of_fields))


def is_placeholder(name: bytes) -> bool:
    return os.path.basename(name) in _PLACEHOLDERS


class Media:
    """`on_aside` is called with a sentence for everything that is moved aside."""

    def __init__(self, data_dir: Path, root: str | Path, on_aside: Callable[[str], None] = lambda text: None) -> None:
        self.directory = data_dir / DIRECTORY
        self.contents = self.directory / "contents"
        self.on_aside = on_aside
        self._root = os.path.abspath(root) if root else ""
        self._aside = ""  # created when it is first needed

    @property
    def root(self) -> Path:
        if not self._root:
            raise OSError("MEDIA_ROOT is not set on this host: set it to a directory of its own, and restart the node")
        return Path(self._root)

    def path(self, name: bytes) -> Path:
        return self.root / os.fsdecode(name)

    def make_root(self) -> None:
        if not self.root.is_dir():
            self.root.mkdir(parents=True, exist_ok=True)
            _finish_directory(self.root, None)

    def walk(self) -> Iterator[tuple[bytes, os.stat_result]]:
        """Yield the name and status of everything in MEDIA_ROOT, each directory before its contents."""
        pending = [b""] if self.root.exists() else []
        while pending:
            prefix = pending.pop()
            for each in sorted(os.listdir(os.fsencode(self.path(prefix)))):
                if each != LOST_AND_FOUND or prefix:
                    yield (name := prefix + each), (found := self.path(name).lstat())
                    if stat.S_ISDIR(found.st_mode):
                        pending.append(name + b"/")

    def file_names(self) -> Iterator[bytes]:
        """Yield the names of the files in MEDIA_ROOT. Unlike walk(), this tolerates concurrent changes."""
        for parent, _, files in os.walk(self.root):
            yield from (os.fsencode(os.path.relpath(f"{parent}/{name}", self.root)) for name in sorted(files))

    # Contents

    def write(self, content: int, offset: int, chunks: Iterable[bytes], mode: int | None, modified: int) -> None:
        """Write into the file of `content`. `modified` is in nanoseconds since the epoch."""
        with self.writing(content, offset, chunks, mode, modified) as file:
            sync_file(file.fileno())
        if not offset:
            _file_system.sync_directory(str(self.contents))

    @contextlib.contextmanager
    def writing(
        self, content: int, offset: int, chunks: Iterable[bytes], mode: int | None, modified: int
    ) -> Iterator[BinaryIO]:
        """Like write(), but yield the written file for the caller to sync."""
        path = self.contents / str(content)
        with contextlib.suppress(FileNotFoundError):  # an attempt before a crash may have made it read-only
            path.chmod(stat.S_IMODE(path.stat().st_mode) | stat.S_IWUSR)
        with open_flushed(os.open(path, os.O_WRONLY | os.O_CREAT, 0o666), "wb") as file:
            if file.seek(0, os.SEEK_END) < offset:
                raise OSError(f"{path} has lost data: run `manage.py raft repair --database --from-peers`")
            file.seek(offset)
            file.writelines(chunks)
            file.flush()
            own_as_directory(file.fileno(), str(path))
            if mode is not None:
                path.chmod(stat.S_IMODE(mode) & 0o777 | stat.S_IRUSR)
            os.utime(path, ns=(modified, modified))
            yield file

    def keep(self, name: bytes, content: int) -> None:
        """Preserve a file that is about to be replaced or deleted, for snapshots of earlier entries."""
        kept = self.contents / str(content)
        if not kept.exists() and stat.S_ISREG(self.mode_of(name)):
            _link(self.path(name), kept)

    def open(self, content: int, name: bytes | None) -> BinaryIO | None:
        """Open `content`, which has or had `name`, while files change.

        Return None if the content was removed by hand.
        """
        kept, file = self.contents / str(content), None
        if name is not None and stat.S_ISREG(self.mode_of(name)):
            with contextlib.suppress(FileNotFoundError, IsADirectoryError, NotADirectoryError):
                file = self.path(name).open("rb")
        if not kept.exists():  # checked last, because keep() comes before any change to the name
            return file
        if file is not None:
            file.close()
        return kept.open("rb")

    # Names

    def mode_of(self, name: bytes) -> int:
        """Return st_mode, or 0 if `name` is missing or below anything but real directories."""
        try:
            is_inside = all(stat.S_ISDIR(self.path(parent).lstat().st_mode) for parent in parents_of(name))
            return self.path(name).lstat().st_mode if is_inside else 0
        except (FileNotFoundError, NotADirectoryError):
            return 0

    def make_directory(self, name: bytes, mode: int | None, *, is_new: bool) -> None:
        """Make sure that `name`, whose parent exists, is a directory."""
        path = self.path(name)
        if path.is_symlink() or not path.is_dir():
            if os.path.lexists(path):
                self.move_aside(name)
            path.mkdir(exist_ok=True)
        elif not is_new:
            return
        _finish_directory(path, mode)

    def place(self, content: int, name: bytes, *, replaces: bool) -> None:
        """Give `content` a name, whose parent exists, atomically. If `replaces`, a file of that name is expected."""
        _link(*self._make_way(content, name, replaces=replaces))

    def move(self, content: int, name: bytes, *, replaces: bool) -> None:
        """Like place(), but give up the content's own file. The caller syncs the directory of `name`."""
        source, path = self._make_way(content, name, replaces=replaces)
        try:
            source.replace(path)
        except OSError:  # on another file system
            _link(source, path)
            source.unlink()

    def _make_way(self, content: int, name: bytes, *, replaces: bool) -> tuple[Path, Path]:
        source, path = self.contents / str(content), self.path(name)
        found = self.mode_of(name)
        if found and not (stat.S_ISREG(found) and (replaces or _are_equal(source, path))):
            self.move_aside(name)
        with contextlib.suppress(PermissionError):  # as FileSystemStorage does
            os.chown(source, -1, self.root.stat().st_gid)
        return source, path

    def remove(self, name: bytes) -> None:
        """Remove a file or a directory, if it exists."""
        path = self.path(name)
        if not stat.S_ISDIR(found := self.mode_of(name)):
            if found:
                path.unlink()
        elif any(path.iterdir()) or path.is_mount():
            return  # with files that raftlog has not written
        else:
            path.rmdir()
        if b"/" not in name or stat.S_ISDIR(self.mode_of(name.rpartition(b"/")[0])):
            _file_system.sync_directory(str(path.parent))

    def move_aside(self, name: bytes) -> None:
        """Rule: unreplicated rows."""
        earlier = [Path(self._aside, os.fsdecode(each)) for each in (*parents_of(name), name)]
        is_taken = os.path.lexists(earlier[-1]) or any(each.is_symlink() or each.is_file() for each in earlier)
        if is_taken or not self._aside:
            self._aside = tempfile.mkdtemp(prefix="moved-aside-", dir=self.directory)
        path, target = self.path(name), Path(self._aside, os.fsdecode(name))
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.move(path, target)
        self.on_aside(f"{path} is not one of the cluster's files, and is now {target}")


def _are_equal(one: Path, other: Path) -> bool:
    """filecmp would answer from a cache that trusts sizes and times."""
    with one.open("rb") as first, other.open("rb") as second:
        while chunk := first.read(CHUNK_BYTES):
            if chunk != second.read(CHUNK_BYTES):
                return False
        return not second.read(1)


def _finish_directory(path: Path, mode: int | None) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        own_as_directory(descriptor, str(path))
        if mode is not None:
            with contextlib.suppress(PermissionError):  # another user has created the directory
                os.chmod(descriptor, mode & 0o7777 | stat.S_IRWXU | os.fstat(descriptor).st_mode & stat.S_ISGID)
    finally:
        os.close(descriptor)
    _file_system.sync_directory(str(path.parent))


def _link(source: Path, target: Path) -> None:
    """Atomically make `target` a hard link to `source`, or a copy if they are on different file systems."""
    temporary = target.with_name(f"{TEMPORARY}part")
    temporary.unlink(missing_ok=True)
    try:
        try:
            os.link(source, temporary)
        except OSError:
            with flushing_in_background(partial(flush_file, temporary)):
                shutil.copy2(source, temporary)
            with temporary.open("rb") as file:
                own_as_directory(file.fileno(), str(temporary))
                with contextlib.suppress(PermissionError):
                    os.chown(temporary, -1, source.stat().st_gid)
                sync_file(file.fileno())
        temporary.replace(target)
    finally:
        temporary.unlink(missing_ok=True)  # renaming does nothing if both names are links to one file
    _file_system.sync_directory(str(target.parent))
