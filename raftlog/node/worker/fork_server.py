"""A process that forks command workers for a node. `raft run` forks the fork server before starting any thread.

A worker therefore starts within milliseconds, and has the code that the node was started with, even after a release
has replaced the files. The fork server kills its workers when the node's process ends, however that happens, because a
command in an endless loop would otherwise keep its locks.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import struct
import sys
import traceback
from collections.abc import Callable
from typing import Final, NoReturn

from django.db import connections

from raftlog.exceptions import NodeUnavailable
from raftlog.utils import forks

_NUMBER: Final = struct.Struct("=q")  # each request and each response is one
_START: Final = 0  # any other request is the ID of a process to end
_MAX_DESCRIPTORS: Final = 8


class ForkServer:
    """The node's side. One thread at a time calls the methods. They raise NodeUnavailable if the process is gone.

    Args:
        main: Runs in each worker, with the file descriptors that were passed to start().
    """

    def __init__(self, main: Callable[[list[int]], None]) -> None:
        _close_database_connections()
        self._socket, theirs = socket.socketpair()
        forks.in_child(self._socket.close)  # so that no other process hides the node's end
        with theirs:
            self._pid = _fork(lambda: _serve(theirs, main))

    def start(self, descriptors: list[int]) -> int:
        """Fork a worker, and return its process ID. Raises OSError if the system has no room for a process."""
        pid = self._request(_START, descriptors)
        if pid < 0:
            raise OSError(-pid, os.strerror(-pid))
        return pid

    def end(self, pid: int) -> int:
        """Kill a worker and its children, if they still run.

        Returns the worker's exit code, or the signal as a negative number.

        Until this call, no other process can get the worker's ID.
        """
        return self._request(pid, [])

    def close(self) -> None:
        """End the fork server and all workers."""
        self._socket.close()
        with contextlib.suppress(ChildProcessError):
            os.waitpid(self._pid, 0)

    def _request(self, number: int, descriptors: list[int]) -> int:
        try:
            socket.send_fds(self._socket, [_NUMBER.pack(number)], descriptors)
            response: int = _NUMBER.unpack(self._socket.recv(_NUMBER.size, socket.MSG_WAITALL))[0]
        except (OSError, struct.error) as error:
            raise NodeUnavailable(f"process {self._pid}, which starts command workers, has ended") from error
        return response


def _close_database_connections() -> None:
    """Two processes must not share one, and a pool's threads would not survive the fork."""
    for connection in connections.all(initialized_only=True):
        connection.close()
        if connection.alias in getattr(connection, "_connection_pools", ()):
            connection.close_pool()  # type: ignore[attr-defined]


def _fork(main: Callable[[], None]) -> int:
    _flush()
    pid = os.fork()
    if not pid:
        _run_and_exit(main)
    return pid


def _run_and_exit(main: Callable[[], None]) -> NoReturn:
    """Exit without the parent's `finally` blocks and atexit handlers."""
    code = 1
    try:
        main()
        code = 0
    except BaseException:  # noqa: BLE001
        traceback.print_exc()
    finally:
        _flush()
        os._exit(code)


def _flush() -> None:
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(Exception):
            stream.flush()


# In the fork server


def _serve(node: socket.socket, main: Callable[[list[int]], None]) -> None:
    os.setsid()  # Ctrl-C is for the node, which first lets its worker finish
    os.environ.pop("NOTIFY_SOCKET", None)
    for number in (signal.SIGTERM, signal.SIGINT):  # systemd sends the first to all processes of the service
        signal.signal(number, lambda *_: None)  # unlike SIG_IGN, a handler is not inherited by the programs they run
    workers: set[int] = set()
    try:
        with contextlib.suppress(OSError):
            while (request := socket.recv_fds(node, _NUMBER.size, _MAX_DESCRIPTORS))[0]:
                (number,) = _NUMBER.unpack(request[0])
                response = _start(node, main, request[1], workers) if number == _START else _end(number, workers)
                node.sendall(_NUMBER.pack(response))
    finally:
        for pid in list(workers):
            _end(pid, workers)


def _start(node: socket.socket, main: Callable[[list[int]], None], descriptors: list[int], workers: set[int]) -> int:
    def run_worker() -> None:
        node.close()
        os.setpgid(0, 0)  # so that _end() reaches the programs that a command has started
        for descriptor in descriptors:
            os.set_inheritable(descriptor, False)
        main(descriptors)

    try:
        workers.add(pid := _fork(run_worker))
    except OSError as error:
        return -(error.errno or 1)
    finally:
        for descriptor in descriptors:
            os.close(descriptor)
    return pid


def _end(pid: int, workers: set[int]) -> int:
    for kill in (os.kill, os.killpg):
        with contextlib.suppress(OSError):
            kill(pid, signal.SIGKILL)
    workers.discard(pid)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
