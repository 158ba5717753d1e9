"""Runs a query on this host's own copy in a read-only transaction (rule: read-only queries).

A query may reach a function that writes, which would change this host alone. The session's
default_transaction_read_only cannot prevent that, because that setting belongs to the application.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Final

import psycopg

from raftlog.backends.postgresql.schema.setup import transaction_block
from raftlog.backends.postgresql.sessions import Session

# The statements of one message form one transaction, so this costs no round trip.
_PREFIX: Final = "SET TRANSACTION READ ONLY; "


def read_only_block(session: Session) -> AbstractContextManager[None]:
    """Return a context manager around a read-only transaction."""
    return transaction_block(session.cursor, "BEGIN READ ONLY")


def send_read_only(session: Session, cursor: Any, sql: str, send: Callable[[str], object]) -> None:
    """Call `send` to run a query on the application's cursor, which ends up as if only that query had run."""
    if isinstance(cursor, psycopg.ClientCursor):  # the other cursors allow only one statement in a message
        try:
            send(_PREFIX + sql)
        except psycopg.Error as error:
            # A query that PostgreSQL could not parse is sent again, so that the error does not quote the prefix.
            if error.diag.statement_position is None:
                raise
        else:
            _hide_prefix(cursor)
            return
    with read_only_block(session):
        send(sql)


def _hide_prefix(cursor: Any) -> None:
    del cursor._results[0]
    cursor._select_current_result(0)
    cursor._query.query = cursor._query.query.removeprefix(_PREFIX.encode())  # what Django logs
