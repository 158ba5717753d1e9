"""Chooses where the node's Unix socket is."""

import hashlib
import os
import stat
import tempfile
from pathlib import Path

from raftlog.conf.platforms import require_unix
from raftlog.conf.problems import SettingsError, SettingsProblem

# Unix socket paths are limited to 107 bytes on Linux, and fewer elsewhere.
MAX_SOCKET_PATH_BYTES = 100


def choose_socket_path(data_dir: Path) -> Path:
    """Return DATA_DIR/node.sock, unless that path is too long for a socket.

    The socket is then in a temporary directory that belongs to the owner of DATA_DIR.
    """
    require_unix()
    path = data_dir / "node.sock"
    if len(os.fsencode(path)) <= MAX_SOCKET_PATH_BYTES:
        return path
    return _short_directory(data_dir) / path.name


def _short_directory(data_dir: Path) -> Path:
    """Return a directory that only the owner of `data_dir` can write to.

    The directory's group may enter (raft/log/access.py).
    """
    owner = data_dir.stat().st_uid if data_dir.exists() else os.getuid()
    name = hashlib.blake2b(os.fsencode(data_dir), digest_size=12).hexdigest()
    directory = Path(tempfile.gettempdir()) / f"raftlog-{owner}-{name}"
    if len(os.fsencode(directory / "node.sock")) > MAX_SOCKET_PATH_BYTES:  # macOS has a long TMPDIR
        directory = Path("/tmp", directory.name)
    if owner == os.getuid():
        directory.mkdir(mode=0o700, exist_ok=True)
    elif not directory.exists():
        return directory  # no node has run
    found = directory.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != owner or found.st_mode & 0o067:
        message = f"{directory} must be a private directory (mode 0700) owned by user {owner}."
        raise SettingsError([SettingsProblem("E004", "DATA_DIR", message, "Remove it, or choose a shorter DATA_DIR.")])
    return directory
