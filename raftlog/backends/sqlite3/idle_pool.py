"""A pool of raw connections that stay open after Django has closed them.

Django closes its connection after each request, but opening one takes longer than writing a row: SQLite parses the
whole schema, raftlog reads the table schemas, and each table needs new TEMP triggers. Django's close() therefore leaves
the raw connection here, for the next connection in any thread to reuse.

The effect is the same as with CONN_MAX_AGE = None, so a changed schema, a replaced file or a fork is detected in the
same way as between two requests on one connection.
"""

import atexit
from typing import Final, NamedTuple

from raftlog.backends.sqlite3.connection.raw import Connection
from raftlog.backends.sqlite3.locks.connection_lock import fork_lock
from raftlog.backends.sqlite3.transaction.lifecycle import Transaction

MAX_IDLE: Final = 16  # for all databases together


class IdleConnection(NamedTuple):
    settings: object  # what the connection was opened with
    connection: Connection  # as Django had it, which may be a tracing library's proxy
    transaction: Transaction


# The idle connections, newest last. Hold `fork_lock` to change the list, except in a forked child.
_idle: list[IdleConnection] = []


def put(settings: object, connection: Connection, transaction: Transaction) -> None:
    """Add a connection to the pool, and close the oldest one if the pool is full."""
    with fork_lock:
        _idle.append(IdleConnection(settings, connection, transaction))
    close_all(keep=MAX_IDLE)


def take(settings: object) -> IdleConnection | None:
    """Remove and return a connection that was opened with the same settings, or None if there is none."""
    with fork_lock:
        for position in reversed(range(len(_idle))):
            if _idle[position].settings == settings:
                return _idle.pop(position)
    return None


@atexit.register
def close_all(keep: int = 0) -> None:
    """Close all but the newest `keep` connections.

    Closing a database's last one empties that database's write-ahead log.
    """
    with fork_lock:
        surplus = [_idle.pop(0) for _ in range(len(_idle) - keep)]
    for idle in surplus:
        idle.transaction.close()


def forked() -> None:
    """Forget the connections in a forked child, which has closed its copies of them."""
    _idle.clear()
