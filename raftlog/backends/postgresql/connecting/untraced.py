"""Opens raftlog's own connections without the wrappers that tracing libraries put around psycopg's connect().

A wrapper may change the text of each statement, or return a proxy that psycopg itself does not accept. It would also
report each probe as a trace, and export the rows that raftlog's statements contain.
"""

import inspect
from typing import Any

import psycopg


def connect_untraced[ConnectionT: psycopg.Connection[Any]](
    connection_class: type[ConnectionT], **parameters: Any
) -> ConnectionT:
    """Open a connection in autocommit mode, with these parameters of psycopg.connect(). Raises psycopg.Error."""
    connect = inspect.unwrap(connection_class.connect)
    if getattr(connect, "__self__", None) is not connection_class:  # the wrapper does not expose the bound method
        connect = connection_class.connect
    connection: ConnectionT = connect(**parameters, autocommit=True)
    return connection
