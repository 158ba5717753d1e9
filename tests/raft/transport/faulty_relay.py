"""A TCP relay in front of one node, whose connections can be slow or fall silent."""

import socket
import threading
from contextlib import suppress
from math import inf

from raftlog.utils import clock

LOOPBACK = "127.0.0.1"
REQUESTS, RESPONSES = "requests", "responses"


class FaultyRelay:
    def __init__(self, node_port: int, bytes_per_second: float = inf) -> None:
        self._node_port = node_port
        self._bytes_per_second = bytes_per_second
        self._listener = socket.create_server((LOOPBACK, 0))
        self._sources: list[tuple[str, socket.socket]] = []  # two for each connection, with their directions
        self._silent: set[socket.socket] = set()
        threading.Thread(target=self._accept, name="relay", daemon=True).start()

    def address(self, scheme: str = "ws") -> str:
        return f"{scheme}://{LOOPBACK}:{self._listener.getsockname()[1]}"

    @property
    def connections(self) -> int:
        """How many there have been."""
        return len(self._sources) // 2

    def silence(self, *directions: str) -> None:
        """Discard what the open connections carry in these directions, and their ends. New ones work."""
        self._silent |= {source for direction, source in self._sources if direction in directions}

    def close(self) -> None:
        for each in (self._listener, *(source for _, source in self._sources)):
            with each, suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with suppress(OSError):  # the listener is closed
            while True:
                client, _ = self._listener.accept()
                node = socket.create_connection((LOOPBACK, self._node_port))
                self._sources += [(REQUESTS, client), (RESPONSES, node)]
                for ends in ((client, node), (node, client)):
                    threading.Thread(target=self._copy, args=ends, name="relay", daemon=True).start()

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(4096):
                clock.sleep(len(data) / self._bytes_per_second)
                if source not in self._silent:
                    sink.sendall(data)
            if source not in self._silent:
                sink.shutdown(socket.SHUT_WR)
