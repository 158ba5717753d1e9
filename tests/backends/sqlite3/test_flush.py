"""A database can be flushed while it is in use."""

import sqlite3
import subprocess
import sys
from contextlib import closing

from raftlog.backends.sqlite3.flush import flush_database

LOCK = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('BEGIN EXCLUSIVE')"


def test_flushing_keeps_the_locks_of_open_connections(tmp_path):
    name = str(tmp_path / "db.sqlite3")
    with closing(sqlite3.connect(name)) as connection:
        connection.execute("BEGIN EXCLUSIVE")
        flush_database(name)
        other = subprocess.run([sys.executable, "-S", "-c", LOCK, name], capture_output=True, text=True, check=False)
    assert "database is locked" in other.stderr
