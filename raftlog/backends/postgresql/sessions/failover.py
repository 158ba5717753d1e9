"""Finds out whether a transaction's session was lost in a failover, or was ended on purpose (rule: retries).

The error does not tell: pg_terminate_backend(), a shutdown and the node all send the same one, and it may not arrive.
The log may name the new primary only seconds later. The server is therefore asked, over a new connection.
"""

from collections.abc import Callable
from typing import Any, Final

import psycopg
from psycopg import errors, pq
from psycopg.conninfo import make_conninfo

from raftlog.backends.postgresql.connecting.connection_parameters import direct_parameters, parameters_for
from raftlog.backends.postgresql.connecting.untraced import connect_untraced
from raftlog.backends.postgresql.connecting.watched_connection import WatchedConnection

TIMEOUT: Final = 2  # seconds in which a running server accepts a connection, and then answers
_TIME_LIMITS: Final = ("25P03", "25P04")  # idle_in_transaction_session_timeout and transaction_timeout
_ENDED_BY_CRASH: Final = "57P02"
_ADDRESS: Final = ("host", "hostaddr", "port", "dbname", "user", "service")
_UPTIME: Final = "SELECT extract(epoch FROM now() - pg_postmaster_start_time())::float, raftlog.require_open({})"


def is_failover(
    error: psycopg.Error,
    local_parameters: dict[str, Any],
    address: str,
    epoch: int,
    age: float,
    has_moved: Callable[[], bool],
) -> bool:
    """Return whether the server has stopped, is out of reach, or is no longer the primary of this epoch.

    Args:
        local_parameters: The parameters of the connection to this host's server.
        address: That of the lost session, as in Session.
        age: Seconds since the transaction began.
        has_moved: Asks the log for a new epoch. It decides if the server runs but refuses the connection.
    """
    if error.sqlstate in _TIME_LIMITS:
        return False
    if error.sqlstate == _ENDED_BY_CRASH:
        return True
    parameters = parameters_for(local_parameters, address) if address else local_parameters | direct_parameters()
    parameters |= {"connect_timeout": TIMEOUT, "cursor_factory": psycopg.Cursor, "row_factory": psycopg.rows.tuple_row}
    try:
        connection = connect_untraced(WatchedConnection, **parameters)
    except errors.ConnectionTimeout:
        return True
    except psycopg.OperationalError:  # an administrator may also have locked the role out, or the server may be full
        return not _is_running(parameters) or has_moved()
    try:
        return _uptime(connection, epoch) < age
    except psycopg.Error:
        return True
    finally:
        connection.close()


def is_down(local_parameters: dict[str, Any]) -> bool:
    """Return whether this host's own server has stopped, given the parameters of a connection to it."""
    return not _is_running(local_parameters | direct_parameters())


def _is_running(parameters: dict[str, Any]) -> bool:
    address = {name: parameters[name] for name in _ADDRESS if name in parameters}
    return pq.PGconn.ping(make_conninfo(**address, connect_timeout=TIMEOUT).encode()) == pq.Ping.OK


def _uptime(connection: WatchedConnection, epoch: int) -> float:
    """Return the seconds since the server started. Raises psycopg.Error unless it is the primary of this epoch."""
    connection.expire_in(TIMEOUT)
    return float(connection.execute(_UPTIME.format(epoch).encode(), prepare=False).fetchall()[0][0])
