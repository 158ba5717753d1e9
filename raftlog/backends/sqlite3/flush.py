"""Flushes a database that is in use, while a snapshot is written into it (rule: large files).

Closing any descriptor of a file drops all POSIX locks that the process has on it, including those of SQLite's
connections. A descriptor that this module opens therefore stays open for as long as its file has a name.
"""

import os
import threading

from raftlog.raft.log.filesystem import sync_file
from raftlog.raft.log.large_files import flush_file

_lock = threading.Lock()  # guards _descriptors
_descriptors: list[int] = []


def flush_database(name: str) -> None:
    """Flush the database file and its WAL, on which SQLite takes no locks. Raises OSError."""
    flush_file(f"{name}-wal")
    with _lock:
        _close_deleted()
        sync_file(_descriptor_of(name))


def _descriptor_of(name: str) -> int:
    wanted = os.stat(name)
    for descriptor in _descriptors:
        if os.path.samestat(os.fstat(descriptor), wanted):
            return descriptor
    descriptor = os.open(name, os.O_RDONLY)
    _descriptors.append(descriptor)
    return descriptor


def _close_deleted() -> None:
    for descriptor in list(_descriptors):
        if os.fstat(descriptor).st_nlink == 0:
            _descriptors.remove(descriptor)
            os.close(descriptor)
