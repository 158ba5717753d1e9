"""One simulated host: its SQLite database, its applications' processes, and what a power failure does to both.

The database is a real SQLite file in memory, in WAL mode. A reader's snapshot does not change while the log is applied.
The last transactions are not synced. After a power failure the write-ahead log may end anywhere after the last
checkpoint, and SQLite recovers the last complete transaction.
"""

import os
import random
import sqlite3
from pathlib import Path
from typing import Final

from django.db import connections

from raftlog.backends.sqlite3 import idle_pool
from raftlog.client.node_log import use_log
from tests.simulation.sql.engine.base import write_locks
from tests.simulation.sql.log import HostLog
from tests.simulation.sql.write_lock import HostWriteLock
lazy from tests.simulation.sql.client import SqlClient
lazy from tests.simulation.sql.workload import SqlWorkload

ENGINE: Final = "tests.simulation.sql.engine"


class Host:
    """One machine, until its disk is lost. The simulation's own thread calls its methods."""

    def __init__(self, workload: SqlWorkload, alias: str, path: Path) -> None:
        self.alias = alias
        self.clients: list[SqlClient] = []  # the workload adds them
        self.write_lock = write_locks[alias] = HostWriteLock(workload.simulation.after)
        self._path = str(path)
        self._wal = f"{path}-wal"
        use_log(alias, HostLog())
        declare(alias, self._path, workload.profile.lock_timeout)
        connection = sqlite3.connect(path, isolation_level=None)
        connection.execute("PRAGMA page_size = 1024")
        connection.execute("PRAGMA journal_mode = WAL").fetchall()
        connection.close()
        # The write-ahead log has at least so many bytes after a power failure. Changes: checkpoint().
        self._synced = 0
        self._open()

    def _open(self) -> None:
        # The simulation compares databases through this connection. It stays open, since SQLite empties the write-ahead
        # log when the last one closes.
        self.reader = sqlite3.connect(self._path, isolation_level=None, timeout=0, check_same_thread=False)
        self.reader.execute("PRAGMA wal_autocheckpoint = 0").fetchall()
        self.reader.execute("SELECT count(*) FROM sqlite_master").fetchall()

    def checkpoint(self) -> None:
        """Copy the write-ahead log into the database. All of it, if nobody reads or writes at the moment."""
        self.reader.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
        self._synced = os.path.getsize(self._wal)

    def kill_applications(self) -> None:
        """Kill every process that uses the database through Django, except the node."""
        for client in self.clients:
            client.die()
        idle_pool.close_all()  # an ended process keeps no connections
        self.write_lock.reset()

    def node_ended(self) -> None:
        for client in self.clients:
            client.process.connection.node_ended()

    def lose_power(self, rng: random.Random) -> None:
        """The processes end, the database loses some of its last transactions. The node's connection is closed."""
        database, wal = Path(self._path).read_bytes(), Path(self._wal).read_bytes()
        self.kill_applications()
        self.reader.close()
        if rng.random() < 0.7:
            wal = wal[: rng.randrange(min(self._synced, len(wal)), len(wal) + 1)]
        Path(self._path).write_bytes(database)
        Path(self._wal).write_bytes(wal)
        Path(f"{self._path}-shm").unlink(missing_ok=True)
        self._open()

    def close(self) -> None:
        """Close the host for good, because its disk is lost or the simulation is over."""
        for client in self.clients:
            client.retire()
        self.reader.close()
        forget(self.alias)


def declare(alias: str, name: str, timeout: float = 0.0) -> None:
    options = {"init_command": "PRAGMA synchronous = OFF; PRAGMA wal_autocheckpoint = 0", "timeout": timeout}
    connections.databases[alias] = {
        **connections.databases["default"],
        "ENGINE": ENGINE,
        "NAME": name,
        "OPTIONS": options,
        "CONN_MAX_AGE": None,
    }


def forget(alias: str) -> None:
    connections[alias].close()
    idle_pool.close_all()
    del connections[alias]
    del connections.databases[alias]
    del write_locks[alias]
