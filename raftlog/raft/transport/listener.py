"""Accepts connections as fast as they arrive, and passes the ones that are probably members' to Twisted first.

Setting a connection up costs far more than accepting it. If the node did both at once, a flood would fill the kernel's
queue, in which a member would wait for longer than its timeout (rule: public port).

Everything here runs on Daphne's event loop. Like daphne.py, import this module only in a process that serves.
"""

import asyncio
import socket
from collections import Counter
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any, Final

from raftlog.raft.transport.close_codes import OVERLOADED
from raftlog.raft.transport.descriptors import affordable_connections
from raftlog.raft.transport.public_connections import PublicConnections
from raftlog.raft.transport.refusals import FLOOD_REMEDY
from raftlog.raft.transport.twisted_internals import take_over_accepting

MAX_NEW: Final = 256  # connections that have been accepted, but not set up
# Heartbeats are read once in each iteration of the event loop, so the iterations must be short.
ACCEPTS_PER_ITERATION: Final = 16
RAFT_REQUEST: Final = b"GET /raft/"  # how the requests of members and probes begin
TLS_RECORD: Final = b"\x16"


@dataclass(eq=False)
class NewConnection:
    sock: socket.socket
    host: str
    port: int
    has_data: bool = False
    is_urgent: bool = False  # the connection may be a member's, although anyone can make a connection look so


class Listener:
    """Takes over the accepting from a listening `port` of Twisted's."""

    def __init__(self, port: Any, public: PublicConnections) -> None:
        self._port, self._public = port, public
        self._max_new = affordable_connections(MAX_NEW)
        self._new: list[NewConnection] = []  # the oldest first
        self._is_scheduled = False
        self._socket = take_over_accepting(port, self._accept)

    def _accept(self) -> None:
        for _ in range(ACCEPTS_PER_ITERATION):
            try:
                sock, address = self._socket.accept()
            except BlockingIOError, ConnectionError:
                return
            except OSError as error:  # the project has used up the descriptors
                self._drop_one(f"no further connection can be accepted: {error}")
                return
            self._new.append(connection := NewConnection(sock, *address[:2]))
            asyncio.get_running_loop().add_reader(sock, self._classify, connection)
            if len(self._new) > self._max_new:
                self._drop_one(f"more than {self._max_new} new connections are silent or waiting")

    def _classify(self, connection: NewConnection) -> None:
        """Decide from a new connection's first bytes whether it is probably a member's, and so is urgent.

        Under TLS those bytes show nothing, so the address decides.
        """
        asyncio.get_running_loop().remove_reader(connection.sock)
        try:
            start = connection.sock.recv(len(RAFT_REQUEST), socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except OSError:
            start = b""
        if not start:
            self._new.remove(connection)
            connection.sock.close()
            return
        is_known = connection.host in self._public.members_hosts
        connection.has_data = True
        connection.is_urgent = start == RAFT_REQUEST or (is_known and start.startswith(TLS_RECORD))
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._set_up)

    def _set_up(self) -> None:
        """Pass on one urgent connection and one other in each iteration of the event loop."""
        self._is_scheduled = False
        ready = [each for each in self._new if each.has_data]
        # The newest urgent one is taken, because under a flood the client of the oldest has already given up.
        urgent = [each for each in reversed(ready) if each.is_urgent]
        if urgent:
            self._pass_on(max(urgent, key=lambda each: each.host in self._public.members_hosts))
        if other := next((each for each in ready if not each.is_urgent), None):
            self._pass_on(other)
        if len(ready) > 1:
            self._schedule()

    def _pass_on(self, connection: NewConnection) -> None:
        self._new.remove(connection)
        # Twisted duplicates the descriptor, and raises OSError if the client has gone.
        with closing(connection.sock) as sock, suppress(OSError):
            sock.setblocking(False)
            self._public.next_is_urgent = connection.is_urgent
            self._port.reactor.adoptStreamConnection(sock.fileno(), sock.family, self._public)

    def _drop_one(self, reason: str) -> None:
        """Close one new connection of the address that has the most, so that a flood displaces its own connections.

        The oldest one that is not urgent goes first.
        """
        if not self._new:
            return
        ((host, _),) = Counter(each.host for each in self._new).most_common(1)
        dropped = min((each for each in self._new if each.host == host), key=lambda each: each.is_urgent)
        self._new.remove(dropped)
        asyncio.get_running_loop().remove_reader(dropped.sock)
        dropped.sock.close()
        self._public.refusals.record(OVERLOADED, reason, f"{host}:{dropped.port}", remedy=FLOOD_REMEDY)
