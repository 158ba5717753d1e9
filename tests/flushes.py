"""Records the flushes of large files."""

import os

from raftlog.backends.sqlite3 import flush
from raftlog.raft.log import large_files

STEP = 256 << 10


def record_flushes(monkeypatch):
    """Make the steps small. Returns a list that gets the file's os.stat_result at each flush."""
    flushes = []
    monkeypatch.setattr(large_files, "FLUSH_BYTES", STEP)
    for module in (large_files, flush):
        monkeypatch.setattr(module, "sync_file", lambda descriptor: flushes.append(os.fstat(descriptor)))
    return flushes


def sizes_of(path, flushes):
    """Return the different sizes at which this file was flushed."""
    return {each.st_size for each in flushes if os.path.samestat(each, os.stat(path))}
