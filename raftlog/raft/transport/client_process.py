"""Lets the node see whether a local client is computing, even if the client is in another container.

A long call that keeps the GIL, or that does not yield to gevent, stops a healthy process from renewing its write lock.
A process ID is of no use across PID namespaces, so the client opens its own directory in /proc, and passes the file
descriptor with its first message after the handshake.
"""

import os
import threading

from raftlog.utils.process_stat import read_stat


def open_own_threads() -> int:
    """Return a file descriptor for ClientProcess.watch(), or -1 on systems without /proc."""
    try:
        return os.open("/proc/self/task", os.O_RDONLY | os.O_DIRECTORY)
    except OSError:
        return -1


class ClientProcess:
    """The node's view of one client. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # keeps the descriptor from being closed while it is in use
        self._descriptor = -1

    def watch(self, descriptor: int) -> None:
        """Take over the descriptor that the client has passed."""
        with self._lock:
            if self._descriptor >= 0:
                os.close(self._descriptor)
            self._descriptor = descriptor

    def close(self) -> None:
        self.watch(-1)

    def is_running(self) -> bool:
        """Return whether a thread of the process is computing. False if the client has passed no descriptor."""
        with self._lock:
            try:
                return self._descriptor >= 0 and any(map(self._is_thread_running, os.listdir(self._descriptor)))
            except OSError:  # the process has ended
                return False

    def _is_thread_running(self, thread_id: str) -> bool:
        stat = read_stat(thread_id, directory=self._descriptor)
        return stat is not None and stat.state == "R"
