"""A proxy between a node's Unix socket and its clients, which can cut all their connections."""

import contextlib
import socket
import threading
from pathlib import Path
from typing import Final

CHUNK_BYTES: Final = 64 * 1024


class CuttingProxy:
    """Listens at `path`, and carries bytes to the socket at `target` and back. Thread-safe."""

    def __init__(self, path: Path, target: Path) -> None:
        self._target = str(target)
        # Protects `_open`: both sockets of each connection. _accept() adds them, and _pump() removes and closes them.
        self._lock = threading.Lock()
        self._open: set[socket.socket] = set()
        path.unlink(missing_ok=True)
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._listener.bind(str(path))
        self._listener.listen(64)
        self._thread = threading.Thread(target=self._accept, name="cutting-proxy", daemon=True)
        self._thread.start()

    def cut(self) -> int:
        """End all connections at once. Returns their number."""
        with self._lock:
            ended = len(self._open) // 2
            for end in self._open:
                with contextlib.suppress(OSError):
                    end.shutdown(socket.SHUT_RDWR)
        return ended

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._listener.close()
        self.cut()

    def _accept(self) -> None:
        """The main function of the listener's thread, until close()."""
        while True:
            try:
                near, _ = self._listener.accept()
            except OSError:  # close()
                return
            far = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            try:
                far.connect(self._target)
            except OSError:  # no node listens at the moment
                far.close()
                near.close()
                continue
            with self._lock:
                self._open |= {near, far}
            for source, sink in ((near, far), (far, near)):
                threading.Thread(target=self._pump, args=(source, sink), name="cutting-pump", daemon=True).start()

    def _pump(self, source: socket.socket, sink: socket.socket) -> None:
        """Carry the bytes of one direction. Its end also ends the other one. Each closes the socket that it reads."""
        try:
            while data := source.recv(CHUNK_BYTES):
                sink.sendall(data)
        except OSError:  # cut, or one of the two ends is gone
            data = b""
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
        with self._lock:
            self._open.discard(source)
            source.close()
