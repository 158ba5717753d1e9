"""Relays in front of the nodes of a test cluster, which record what a switch between two hosts would see."""

import socket
import threading
from contextlib import suppress

import msgspec
from websockets.frames import Frame, Opcode
from websockets.streams import StreamReader

from raftlog.conf.addresses import parse_address
from raftlog.raft.transport.handshake import Challenge, ServerHello
from raftlog.testing.processes import free_ports

LOOPBACK = "127.0.0.1"


def separate_binds(names):
    """Return `node_options` with which each node leaves the port of its address to a relay."""
    return {name: {"BIND": f"{LOOPBACK}:{port}"} for name, port in zip(names, free_ports(len(names)), strict=True)}


class Relays:
    """One relay for each node of a cluster that was created with separate_binds()."""

    def __init__(self, cluster):
        self._requests = []  # the bytes that each connection has carried to a node
        self._responses = []  # and from it
        self._sockets = []
        for node in cluster:
            listener = socket.create_server((LOOPBACK, parse_address(node.address)[2]))
            self._sockets.append(listener)
            _in_thread(self._accept, listener, node.settings.bind[1])

    def close(self):
        for each in self._sockets:
            _end(each)

    def _accept(self, listener, port):
        with suppress(OSError):  # the listener is closed
            while True:
                self._connect(listener.accept()[0], port)

    def _connect(self, client, port):
        try:
            node = socket.create_connection((LOOPBACK, port))
        except OSError:
            client.close()
            return
        self._sockets += [client, node]
        for source, sink, streams in ((client, node, self._requests), (node, client, self._responses)):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            streams.append(recorded := bytearray())
            _in_thread(_copy, source, sink, recorded)

    def seen(self):
        """Return all bytes so far, both as they were sent and without the WebSockets' masks."""
        parts = [bytes(stream) for stream in self._requests + self._responses]
        for streams, is_masked in ((self._requests, True), (self._responses, False)):
            parts += [message for stream in streams for message in _messages(stream, is_masked)]
        return b"".join(parts)

    def bytes_from_nodes(self):
        return sum(map(len, self._responses))

    def versions(self):
        """Return the protocol versions that the nodes have chosen in their handshakes."""
        found = set()
        for stream in self._responses:
            if first := next(_messages(stream, is_masked=False), None):
                challenge = msgspec.msgpack.decode(first, type=Challenge)
                found.add(msgspec.msgpack.decode(challenge.hello, type=ServerHello).version)
        return found


def _in_thread(function, *arguments):
    threading.Thread(target=function, args=arguments, name="relay", daemon=True).start()


def _copy(source, sink, recorded):
    with suppress(OSError):
        while data := source.recv(1 << 16):
            recorded += data
            sink.sendall(data)
    for each in (source, sink):
        with suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)


def _end(sock):
    with sock, suppress(OSError):
        sock.shutdown(socket.SHUT_RDWR)


def _messages(stream, is_masked):
    """Yield the binary messages that follow the HTTP upgrade, up to the first incomplete one."""
    reader = StreamReader()
    reader.feed_data(bytes(stream).partition(b"\r\n\r\n")[2])
    while True:
        try:
            next(Frame.parse(reader.read_exact, mask=is_masked))
        except StopIteration as parsed:
            if parsed.value.opcode in (Opcode.BINARY, Opcode.CONT):
                yield bytes(parsed.value.data)
        else:
            return
