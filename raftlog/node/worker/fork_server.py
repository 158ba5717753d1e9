"""A process that forks command workers for a node. `raft run` forks the fork server before starting any thread.

A worker therefore starts within milliseconds, and has the code that the node was started with, even after a release
has replaced the files. The fork server kills its workers when the node's process ends, however that happens, because a
command in an endless loop would otherwise keep its locks.

If the fork server itself is killed, its workers are killed too, and the node stops. The node cannot fork another one,
because it has threads by then, and a newly started program might load another release.
"""

import contextlib
import os
import signal
import socket
import struct
import sys
import traceback
from collections.abc import Callable
from multiprocessing.connection import wait
from typing import Final, NoReturn

from django.db import connections

from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.utils import forks, prctl

_NUMBER: Final = struct.Struct("=q")  # each request and each response is one
_START: Final = 0  # any other request is the ID of a process to end
_MAX_DESCRIPTORS: Final = 8


class ForkServer:
    """The node's handle on the process that forks its workers.

    One thread at a time calls the methods. They raise NodeUnavailable if the process is gone.

    Args:
        main: Runs in each worker, with the file descriptors that were passed to start().
    """

    def __init__(self, main: Callable[[list[int]], None]) -> None:
        close_database_connections()
        self._workers: set[int] = set()
        self._socket, theirs = socket.socketpair()
        forks.in_child(self._socket.close)  # so that no other process hides the node's end
        with theirs:
            self._pid = _fork(lambda: _serve(theirs, main))

    def start(self, descriptors: list[int]) -> int:
        """Fork a worker, and return its process ID. Raises OSError if the system has no room for a process."""
        pid = self._request(_START, descriptors)
        if pid < 0:
            raise OSError(-pid, os.strerror(-pid))
        self._workers.add(pid)
        return pid

    def end(self, pid: int) -> int:
        """Kill a worker and its children, if they still run.

        Return the worker's exit code, or the signal as a negative number.

        Until this call, no other process can get the worker's ID.
        """
        code = self._request(pid, [])
        self._workers.remove(pid)
        return code

    def check(self) -> None:
        """Check that the fork server still runs, without waiting."""
        if wait([self._socket], 0):  # between requests, there is nothing to read but the end of the connection
            self._fail()

    def close(self) -> None:
        """End the fork server and all workers."""
        self._socket.close()
        with contextlib.suppress(ChildProcessError, ProcessLookupError):
            self._resume()
            os.waitpid(self._pid, 0)

    def _request(self, number: int, descriptors: list[int]) -> int:
        try:
            self._resume()
            socket.send_fds(self._socket, [_NUMBER.pack(number)], descriptors)
            response: int = _NUMBER.unpack(self._socket.recv(_NUMBER.size, socket.MSG_WAITALL))[0]
        except OSError, struct.error:
            self._fail()
        return response

    def _resume(self) -> None:
        """Send SIGCONT to the fork server, because the node would wait forever for one that somebody has suspended."""
        os.kill(self._pid, signal.SIGCONT)

    def _fail(self) -> NoReturn:
        """Kill the workers' process groups after the fork server has ended, and raise NodeUnavailable.

        Only on Linux have the workers died with the fork server, and even there the programs that they started have
        not.
        """
        while self._workers:
            with contextlib.suppress(OSError):
                os.killpg(self._workers.pop(), signal.SIGKILL)
        raise NodeUnavailable(f"process {self._pid}, which starts command workers, has ended")


def close_database_connections() -> None:
    """Close this thread's database connections and their pools, before a fork.

    Two processes must not share a connection, and a pool's threads would not survive the fork.
    """
    for connection in connections.all(initialized_only=True):
        connection.close()
        if connection.settings_dict["OPTIONS"].get("pool"):
            connection.close_pool()  # type: ignore[attr-defined]


def _fork(main: Callable[[], None]) -> int:
    flush_output()
    pid = os.fork()
    if not pid:
        _run_and_exit(main)
    return pid


def _run_and_exit(main: Callable[[], None]) -> NoReturn:
    """Run `main` in a forked child, and exit without the parent's `finally` blocks and atexit handlers."""
    code = 1
    try:
        main()
        code = 0
    except BaseException:  # noqa: BLE001
        traceback.print_exc()
    finally:
        flush_output()
        os._exit(code)


def flush_output() -> None:
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(Exception):
            stream.flush()


# In the fork server


def _serve(node: socket.socket, main: Callable[[list[int]], None]) -> None:
    os.setsid()  # Ctrl-C is for the node, which first lets its worker finish
    prctl.signal_at_parents_end(signal.SIGCONT)  # a suspended process would not notice the end of the connection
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
    fork_server = os.getpid()

    def run_worker() -> None:
        prctl.signal_at_parents_end(signal.SIGKILL)
        if os.getppid() != fork_server:  # it has ended before the signal was requested
            return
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
