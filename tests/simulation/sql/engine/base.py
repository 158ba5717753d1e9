"""ENGINE of a simulated host's alias: the real backend, with the host's write lock in virtual time."""

from typing import Any, Final

from raftlog.backends.sqlite3 import base
from raftlog.backends.sqlite3.connection.raw import Connection
from tests.simulation.sql.write_lock import HostWriteLock

# alias -> the write lock of its host
write_locks: Final[dict[str, HostWriteLock]] = {}


class DatabaseWrapper(base.DatabaseWrapper):
    def _make_connection(self, *args: Any, **kwargs: Any) -> Connection:
        connection = super()._make_connection(*args, **kwargs)
        local: Any = connection.transaction
        local.write_lock.close()
        local.write_lock = write_locks[self.alias].claim()
        return connection
