"""Bounds the descriptors, memory, disk space and time that unauthenticated connections take from a node.

Members and the site's visitors use the same port, and a member is only known after its handshake. A new connection is
therefore always accepted, and an idle one is closed to make room for the new one (rule: public port).

Everything here runs on Daphne's event loop. Like daphne.py, import this module only in a process that serves.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Any, Final

from twisted.protocols.policies import ProtocolWrapper, WrappingFactory

from raftlog.raft.transport.close_codes import OVERLOADED
from raftlog.raft.transport.descriptors import affordable_connections
from raftlog.raft.transport.refusals import FLOOD_REMEDY, Refusals
from raftlog.raft.transport.twisted_internals import lift_read_limit, limit_reads, write_at_once

# Connections that no application is using: between two requests, or still sending one.
MAX_IDLE: Final = 256
# What all WebSockets together may have sent that their applications have not handled yet.
MAX_BUFFERED_BYTES: Final = 8 * 1024 * 1024
# Heartbeats are read once in each iteration of the event loop, so these keep the iterations short.
READS_PER_ITERATION: Final = 4
READ_BYTES: Final = 16 * 1024


class Quota:
    """A number of bytes that connections share.

    If they exceed the quota, the connection that holds the most is refused.
    """

    def __init__(self, limit: int, refuse: Callable[[PublicConnection], None]) -> None:
        self.limit = limit
        self._refuse = refuse
        self._held: dict[PublicConnection, int] = {}
        self._total = 0

    def add(self, connection: PublicConnection, size: int) -> None:
        """Count `size` more bytes for the connection, or fewer if `size` is negative."""
        held = max(0, self.release(connection) + size)
        if held:
            self._held[connection] = held
            self._total += held
        while self._total > self.limit:
            largest = max(self._held, key=self._held.__getitem__)
            self.release(largest)
            self._refuse(largest)

    def release(self, connection: PublicConnection) -> int:
        """Stop counting what the connection holds, and return how much that was."""
        held = self._held.pop(connection, 0)
        self._total -= held
        return held


class ReadQueue:
    """Lets READS_PER_ITERATION connections read in each iteration of the event loop, in the order in which they ask."""

    def __init__(self) -> None:
        self._reads = 0  # granted in this iteration
        self._waiting: dict[PublicConnection, None] = {}
        self._is_scheduled = False

    def may_read(self, connection: PublicConnection) -> bool:
        """Return whether the connection may read now. If not, it must stop reading until its grant_read() is called."""
        self._schedule()
        if self._reads < READS_PER_ITERATION and not self._waiting:
            self._reads += 1
            return True
        self._waiting[connection] = None
        return False

    def discard(self, connection: PublicConnection) -> None:
        self._waiting.pop(connection, None)

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._begin_iteration)

    def _begin_iteration(self) -> None:
        self._is_scheduled, self._reads = False, 0
        for connection in list(islice(self._waiting, READS_PER_ITERATION)):
            del self._waiting[connection]
            connection.grant_read()
        if self._waiting:
            self._schedule()


class PublicConnections(WrappingFactory):
    """Wraps each connection of `factory` in a PublicConnection, and holds the limits that they share."""

    def __init__(self, factory: Any, refusals: Refusals, max_site_body_bytes: int) -> None:
        super().__init__(factory)  # type: ignore[no-untyped-call]
        self.refusals = refusals
        self.members_hosts: set[str] = set()  # the addresses from which a connection has been authenticated
        self.next_is_urgent = False  # the listener sets this before passing a connection on
        self._reads, self._urgent_reads = ReadQueue(), ReadQueue()
        self.uploads = Quota(max_site_body_bytes, self._refuse_upload)
        self.buffers = Quota(MAX_BUFFERED_BYTES, self._refuse_buffer)
        self.idle: dict[PublicConnection, None] = {}  # the one that has been silent for longest comes first
        self._max_idle = affordable_connections(MAX_IDLE)

    def buildProtocol(self, addr: Any) -> Any:
        reads = self._urgent_reads if self.next_is_urgent else self._reads
        return PublicConnection(self, self.wrappedFactory.buildProtocol(addr), reads, addr.host, addr.port)

    def add_idle(self, connection: PublicConnection) -> None:
        """Count the connection as idle, and refuse one if too many are.

        The address with the most idle connections loses one, so that a flood displaces its own connections.
        """
        self.idle[connection] = None
        if len(self.idle) > self._max_idle:
            ((host, _),) = Counter(each.host for each in self.idle).most_common(1)
            oldest = next(each for each in self.idle if each.host == host)
            oldest.refuse(f"more than {self._max_idle} connections are idle or still sending their requests")

    def record_large_upload(self, connection: PublicConnection, problem: str) -> None:
        reason = f"{problem}, and the limit for all requests together is {self.uploads.limit} bytes"
        remedy = "If your site needs such uploads, raise RAFTLOG['MAX_SITE_BODY_BYTES']"
        self.refusals.record(OVERLOADED, reason, connection.name, remedy=remedy)

    def _refuse_upload(self, connection: PublicConnection) -> None:
        self.record_large_upload(connection, "the request has the largest body")
        connection.drop()

    def _refuse_buffer(self, connection: PublicConnection) -> None:
        connection.refuse(f"WebSockets have more than {self.buffers.limit} unread bytes, and this one has the most")


class PublicConnection(ProtocolWrapper):
    """One TCP connection, below TLS. The limits apply until exempt() is called.

    Attributes:
        can_write: Set while the socket accepts more data, and once the connection has ended.
        on_read: Called with the size of each read, after the protocol has handled the data.
        on_end: Called when the connection has ended.
    """

    def __init__(self, public: PublicConnections, protocol: Any, reads: ReadQueue, host: str, port: int) -> None:
        super().__init__(public, protocol)  # type: ignore[arg-type]
        self.public = public
        self.host, self.name = host, f"{host}:{port}"
        self.can_write = asyncio.Event()
        self.can_write.set()
        self.on_read: Callable[[int], None] | None = None
        self.on_end: Callable[[], None] | None = None
        self.is_limited = True  # until the connection is exempt or has ended
        self._reads = reads
        self._has_grant = False  # whether the connection's next read need not wait
        self._is_paused = False  # whether the protocol wants no data at present
        self._is_member = False
        self._users = 0

    @property
    def public_connection(self) -> PublicConnection:
        """This connection, for the protocols above it.

        Twisted's TLS layer passes unknown attributes on, so every protocol finds this on its transport.
        """
        return self

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Do not count the connection as idle in this block. The caller must limit the number of such connections."""
        self._users += 1
        self.public.idle.pop(self, None)
        try:
            yield
        finally:
            self._users -= 1
            if self.is_limited and not self._users:
                self.public.add_idle(self)

    def exempt(self) -> None:
        """Lift all limits, because the other side has proved that it has the cluster's secret."""
        if self.is_limited:
            self._leave()
            self.public.members_hosts.add(self.host)
            lift_read_limit(self._socket)
            self._is_member = True

    def refuse(self, reason: str) -> None:
        """Log the reason, and drop the connection."""
        self.public.refusals.record(OVERLOADED, reason, self.name, remedy=FLOOD_REMEDY)
        self.drop()

    def is_open(self) -> bool:
        return bool(self._socket.connected)

    def drop(self) -> None:
        """Close the connection without waiting for the other side."""
        self._is_paused = True
        self._leave()
        self._socket.abortConnection()

    def _leave(self) -> None:
        self.is_limited, self.on_read = False, None
        self.public.idle.pop(self, None)
        self.public.uploads.release(self)
        self.public.buffers.release(self)

    def grant_read(self) -> None:
        self._has_grant = True
        if not self._is_paused:
            self._socket.resumeProducing()

    def _ask_to_read(self) -> bool:
        """Return whether the connection may read now. Otherwise it pauses until grant_read()."""
        if self._has_grant or self._reads.may_read(self):
            self._has_grant = False
            return True
        self._socket.pauseProducing()
        return False

    # Twisted calls these

    def makeConnection(self, transport: Any) -> None:
        self._socket = transport
        limit_reads(transport, self._ask_to_read, READ_BYTES)
        super().makeConnection(transport)  # type: ignore[no-untyped-call]
        self.public.add_idle(self)

    def dataReceived(self, data: bytes) -> None:
        if self in self.public.idle:  # an upload that is making progress goes to the end
            self.public.idle[self] = self.public.idle.pop(self)
        super().dataReceived(data)  # type: ignore[no-untyped-call]
        if self.on_read is not None:
            self.on_read(len(data))

    def write(self, data: bytes) -> None:
        if self._is_member:
            write_at_once(self._socket, data)
        else:
            self._socket.write(data)

    def pauseProducing(self) -> None:
        self._is_paused = True
        self._socket.pauseProducing()

    def resumeProducing(self) -> None:
        self._is_paused = False
        self._socket.resumeProducing()

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        self._socket.registerProducer(_WatchedProducer(producer, self.can_write), streaming)

    def connectionLost(self, reason: Any = None) -> None:
        self._leave()
        self._reads.discard(self)
        self.can_write.set()
        lift_read_limit(self._socket)
        super().connectionLost(reason)  # type: ignore[no-untyped-call]
        if self.on_end is not None:
            self.on_end()
            self.on_end = None


class _WatchedProducer:
    """Passes Twisted's flow control on to `producer`, and mirrors that control in an event."""

    def __init__(self, producer: Any, can_write: asyncio.Event) -> None:
        self._producer, self._can_write = producer, can_write

    def pauseProducing(self) -> None:
        self._can_write.clear()
        self._producer.pauseProducing()

    def resumeProducing(self) -> None:
        self._can_write.set()
        self._producer.resumeProducing()

    def stopProducing(self) -> None:
        self._producer.stopProducing()
