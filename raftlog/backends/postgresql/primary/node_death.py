"""Releases the locks of a host's transactions on the primary when that host's node has died (rule: dead nodes).

Such a transaction can neither commit nor continue until the node is back, and its own thread may be waiting for just
that. Another thread therefore terminates its session. If it is prepared, the primary's node then has the log abort it.
"""

from contextlib import suppress
from typing import Any, Final

import psycopg

from raftlog.backends.postgresql.connecting.connection_parameters import parameters_for
from raftlog.backends.postgresql.connecting.untraced import connect_untraced
from raftlog.backends.postgresql.connecting.watched_connection import WatchedConnection
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.client.transaction_log import TransactionLog

TIMEOUT: Final = 2  # seconds in which the primary's server accepts a connection, and then answers


class NodeWatch:
    """Watches over one transaction in `session`. `parameters` are those of the connection to this host's server."""

    def __init__(self, log: TransactionLog, session: Session, parameters: dict[str, Any]) -> None:
        self._log = log
        self._session = session
        self._parameters = parameters
        self.has_terminated = False  # set before the session ends, so that its own thread knows the reason

    def check(self) -> None:
        """Terminate the transaction's session on the primary if this host's node has died.

        Another thread calls this periodically while the transaction is open.
        """
        session = self._session
        # A local session has no address. It need not be ended, because the next primary ignores this server's locks.
        # A session behind a pooler has no known process ID, so it cannot be ended.
        if self.has_terminated or not (session.address and session.pid and self._log.has_node_died()):
            return
        self.has_terminated = True
        parameters = parameters_for(self._parameters, session.address)
        parameters |= {"connect_timeout": TIMEOUT, "cursor_factory": psycopg.Cursor}
        with suppress(psycopg.Error), connect_untraced(WatchedConnection, **parameters) as connection:
            connection.expire_in(TIMEOUT)
            connection.execute("SELECT pg_terminate_backend(%s)", [session.pid])
