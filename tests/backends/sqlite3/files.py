"""Replaces a database file while connections have it open."""

import os
import sqlite3


def replace(path):
    """Put another database at the path: a copy with another row, as a restored backup has."""
    copy = path.with_suffix(".copy")
    with sqlite3.connect(f"file:{path}?mode=ro", uri=True) as source, sqlite3.connect(copy) as target:
        source.backup(target)
        target.execute("UPDATE worded SET word = 'new'")
        target.commit()
    source.close()
    target.close()
    for suffix in ("-wal", "-shm"):
        os.unlink(f"{path}{suffix}")
    os.replace(copy, path)
