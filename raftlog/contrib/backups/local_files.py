"""Makes the backups in a FileSystemStorage private (rule: private copies) and durable.

Django gives a file the mode of an upload, and does not sync it. These functions raise OSError and BackupError.
"""

import contextlib
import os
import stat
from pathlib import Path

from django.core.files.storage import FileSystemStorage

from raftlog.conf import Settings
from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.node_user import owned_by_node
from raftlog.django_internals.storage import own_file_mode
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.snapshots.file import make_durable_file

_file_system = RealFileSystem()


def make_private_directory(storage: FileSystemStorage, directory: str, settings: Settings) -> None:
    """Create a directory that keeps other users away from a file while Django writes it."""
    mode = 0o700
    if group_mode := _group_mode(storage):
        mode |= group_mode | stat.S_IXGRP
    own = Path(storage.path(directory))
    for missing in [each for each in (*reversed(own.parents), own) if not each.exists()]:
        missing.mkdir(mode=0o700, exist_ok=True)
        _restrict(missing, mode)
        try:
            _hand_to_node(missing, settings)
        except BackupError:
            missing.rmdir()
            raise
        _file_system.sync_directory(str(missing.parent))
    _restrict(own, mode)


def make_private_and_durable(storage: FileSystemStorage, name: str, settings: Settings) -> None:
    path = Path(storage.path(name))
    _restrict(path, 0o600 | _group_mode(storage))
    _hand_to_node(path, settings)
    make_durable_file(path)
    _file_system.sync_directory(str(path.parent))


def _group_mode(storage: FileSystemStorage) -> int:
    """Return the group's bits of the storage's own `file_permissions_mode`. FILE_UPLOAD_PERMISSIONS does not count."""
    return own_file_mode(storage) & 0o060


def _restrict(path: Path, mode: int) -> None:
    """Set the mode, unless `path` belongs to another user."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        found = os.fstat(descriptor)
        if found.st_uid == os.geteuid():
            os.fchmod(descriptor, mode | found.st_mode & stat.S_ISGID)
    finally:
        os.close(descriptor)


def _hand_to_node(path: Path, settings: Settings) -> None:
    """Transfer what root has created to the node's user, or else to the owner of its parent (rule: files of root).

    Raises BackupError if the file system leaves it with a third user, as NFS does with `root_squash`.
    """
    if os.geteuid() != 0:
        return
    parent, node_uid = path.parent.stat(), owned_by_node(settings).stat().st_uid
    with contextlib.suppress(OSError):
        os.chown(path, node_uid or parent.st_uid, parent.st_gid, follow_symlinks=False)
    found = path.stat()
    is_shared = found.st_uid == parent.st_uid != 0 or found.st_mode & stat.S_IWOTH  # as on a mount with one owner
    if node_uid not in (0, found.st_uid) and not is_shared:
        raise BackupError(
            f"nothing is stored, because root cannot transfer {path} to user {node_uid}, so the node could not use it. "
            "Run this command as that user"
        )
