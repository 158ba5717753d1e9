"""Makes the backups in a FileSystemStorage private (rule: private copies) and durable.

Django gives a file the mode of an upload, and does not sync it. These functions raise OSError.
"""

import os
import stat
from pathlib import Path

from django.core.files.storage import FileSystemStorage

from raftlog.django_internals.storage import own_file_mode
from raftlog.raft.log.access import own_as_directory
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.snapshots.file import make_durable_file

_file_system = RealFileSystem()


def make_private_directory(storage: FileSystemStorage, directory: str) -> None:
    """Create a directory that keeps other users away from a file while Django writes it."""
    mode = 0o700
    if group_mode := _group_mode(storage):
        mode |= group_mode | stat.S_IXGRP
    own = Path(storage.path(directory))
    for missing in [each for each in (*reversed(own.parents), own) if not each.exists()]:
        missing.mkdir(mode=0o700, exist_ok=True)
        _restrict(missing, mode, is_new=True)
        _file_system.sync_directory(str(missing.parent))
    _restrict(own, mode, is_new=False)


def make_private_and_durable(storage: FileSystemStorage, name: str) -> None:
    path = Path(storage.path(name))
    _restrict(path, 0o600 | _group_mode(storage), is_new=True)
    make_durable_file(path)
    _file_system.sync_directory(str(path.parent))


def _group_mode(storage: FileSystemStorage) -> int:
    """The group's bits of the storage's own `file_permissions_mode`. FILE_UPLOAD_PERMISSIONS does not count."""
    return own_file_mode(storage) & 0o060


def _restrict(path: Path, mode: int, *, is_new: bool) -> None:
    """Set the mode, unless `path` belongs to another user.

    What root creates goes to the owner of its parent, or `sudo manage.py raft check-host` would lock the node out.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        found = os.fstat(descriptor)
        if found.st_uid == os.geteuid():
            os.fchmod(descriptor, mode | found.st_mode & stat.S_ISGID)
            if is_new:
                own_as_directory(descriptor, str(path))
    finally:
        os.close(descriptor)
