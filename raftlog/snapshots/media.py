"""A snapshot hook for uploaded files, which packs MEDIA_ROOT as a tar archive.

RAFTLOG = {"SNAPSHOT_HOOKS": {"media": "raftlog.snapshots.media.MediaFiles"}}

A node restored from a snapshot gets the files that existed when it was taken. The hook does not replicate later
uploads (see docs/howto/files.md).

The hook takes no lock. See hooks.py for the threads that call it.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import tarfile
from pathlib import Path
from typing import BinaryIO, Final

from django.conf import settings

from raftlog.exceptions import SnapshotError
from raftlog.snapshots.file import make_durable_file
from raftlog.storage.filesystem import RealFileSystem

PART: Final = ".raftlog-part"


class MediaFiles:
    """Packs and unpacks the regular files under MEDIA_ROOT."""

    def __init__(self) -> None:
        if not settings.MEDIA_ROOT:
            raise SnapshotError("the MediaFiles hook requires settings.MEDIA_ROOT: set it, or remove the hook")
        self.root = Path(settings.MEDIA_ROOT).absolute()

    def pack(self, stream: BinaryIO) -> None:
        # Without `dereference`, a file's second hard link is packed as a link, which unpack() would skip.
        with tarfile.open(fileobj=stream, mode="w|", format=tarfile.PAX_FORMAT, dereference=True) as archive:
            for path in self._files():
                with contextlib.suppress(FileNotFoundError):  # deleted meanwhile
                    archive.add(path, path.relative_to(self.root).as_posix(), recursive=False)

    def unpack(self, stream: BinaryIO) -> None:
        """Write each file atomically. Other files are kept because this host may have the only copy of an upload."""
        directories: set[Path] = set()
        with tarfile.open(fileobj=stream, mode="r|") as archive:
            for member in archive:
                path = Path(os.path.normpath(self.root / member.name))
                # Resolve the path so that neither ".." nor a symbolic link can escape MEDIA_ROOT.
                if not Path(os.path.realpath(path)).is_relative_to(os.path.realpath(self.root)):
                    raise SnapshotError(
                        f"{member.name!r} in the snapshot resolves to {os.path.realpath(path)}, outside of MEDIA_ROOT. "
                        "Replace the symbolic link in that path with a directory or, if there is no link, use another "
                        "snapshot"
                    )
                if member.isfile():
                    self._write(archive, member, path)
                    directories.update(each for each in path.parents if each.is_relative_to(self.root))
        for directory in sorted(directories):  # otherwise a power failure could leave rows without their files
            RealFileSystem().sync_directory(str(directory))

    def _write(self, archive: tarfile.TarFile, member: tarfile.TarInfo, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        part = path.with_name(path.name + PART)
        source = archive.extractfile(member)
        assert source is not None
        with source, part.open("wb") as file:
            shutil.copyfileobj(source, file)
        os.utime(part, (member.mtime, member.mtime))
        make_durable_file(part)
        part.replace(path)

    def _files(self) -> list[Path]:
        files = (path for path in self.root.rglob("*") if path.is_file() and not path.is_symlink())
        return sorted(path for path in files if path.suffix != PART)
