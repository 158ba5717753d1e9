"""Everything that raftlog does with the undocumented attributes of Twisted's sockets and HTTP server.

Twisted may change these in any release. Like daphne.py, import this module only in a process that serves.
"""

import socket
from collections.abc import Callable
from typing import Any

from twisted.internet import abstract, tcp
from twisted.web import http

from raftlog.utils.upstream import require

require(tcp.Port, "doRead", "socket")
require(tcp.Server, "doRead", "bufferSize", "dataBuffer", "writeSomeData")
require(abstract.FileDescriptor, "_tempDataBuffer")
require(http.HTTPChannel, "maxHeaders", "requestFactory")
require(http.Request, "gotLength", "handleContentChunk", "parseCookies")  # SpooledRequest overrides these


def take_over_accepting(port: Any, accept: Callable[[], None]) -> socket.socket:
    """Call `accept` instead of Twisted's own code whenever connections are waiting. Return the listening socket."""
    port.doRead = accept
    listening: socket.socket = port.socket
    return listening


def limit_reads(transport: Any, may_read: Callable[[], bool], max_bytes: int) -> None:
    """Make the transport read at most `max_bytes` at a time, and only if `may_read` returns True."""
    transport.doRead = lambda: type(transport).doRead(transport) if may_read() else None
    transport.bufferSize = max_bytes


def lift_read_limit(transport: Any) -> None:
    """Undo limit_reads(), unless that has been done already."""
    vars(transport).pop("doRead", None)
    vars(transport).pop("bufferSize", None)


def write_at_once(transport: Any, data: bytes) -> None:
    """Write `data` to the socket immediately if possible, and queue the rest.

    Twisted's write() would first ask whether the socket is writable, in another iteration of the event loop.
    """
    if transport.connected and not (transport.dataBuffer or transport._tempDataBuffer):
        sent = transport.writeSomeData(data)
        if isinstance(sent, int):  # otherwise the reactor meets the same error, and handles it
            data = data[sent:]
    transport.write(data)
