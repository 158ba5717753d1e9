"""`raft run -- PROGRAM`: runs the node and a program as one service, such as a container.

    raft run ─┬─ the node, forked so that the project is loaded only once
              └─ the supervisor of `raft lock` ── the program

The first process only forwards signals and waits for children. As process 1 of a container it inherits every orphan,
and the node could not collect those without taking exit codes from the project's own calls of `subprocess`. Each child
has a connection to the first process, and shuts down if that process is killed.
"""

import os
import signal
import socket
import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from multiprocessing.connection import wait
from typing import Final

from msgspec.structs import replace

from raftlog.conf import current_settings
from raftlog.management.wrapped import STOP_SIGNALS, Inherited, WrappedCommand, wrapping
from raftlog.node.node import Node
from raftlog.node.releases.launch import Launch
from raftlog.node.run import FAILED
from raftlog.node.worker.fork_server import close_database_connections, flush_output
from raftlog.utils import clock

KILL_TIMEOUT: Final = 10.0  # seconds between SIGTERM and SIGKILL for a program whose node has ended
POLL_INTERVAL: Final = 0.1  # seconds between checks of the node's readiness
FIRST_REPORT: Final = 3.0  # seconds until the output says why the program has not started
REPORT_INTERVAL: Final = 15.0
READY: Final = b"r"

type Say = Callable[[str], None]
# Runs the node and returns its exit code. It calls its argument once the node listens.
type RunNode = Callable[[Callable[[Node], None]], int]


def run_with_program(run_node: RunNode, command: Sequence[str], launch: Launch, say: Say) -> int:
    """Return the exit code of `raft run`. Call this in the main thread. The node's process leaves by an exception."""

    def run_as_child(to_parent: socket.socket) -> int:
        to_parent.set_inheritable(False)
        launch.handover.parent_socket = to_parent.fileno()
        return run_node(lambda node: _ParentWatch(node, to_parent, command[0], say).start())

    if launch.handover.parent_socket is not None:  # this is the node's process, which has restarted for a release
        return run_as_child(socket.socket(fileno=launch.handover.parent_socket))
    close_database_connections()
    flush_output()
    to_node, to_parent = socket.socketpair()
    with wrapping() as inherited:
        # Signals are held until each process is prepared for them.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, inherited.forwarded_signals)
        node_pid = os.fork()
        if not node_pid:
            to_node.close()
            os.setsid()  # Ctrl-C must reach the program first
            if inherited.stdout is not None:
                os.dup2(2, inherited.stdout, inheritable=False)  # the node must not get it back while it exits
            signal.signal(signal.SIGTERM, signal.SIG_DFL)  # the parent stops the node with it, even if it was ignored
            launch.handle_hangups()
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            sys.exit(run_as_child(to_parent))
        to_parent.close()
        with to_node, closing(_Events(inherited.forwarded_signals)) as events:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            return _Parent(node_pid, to_node, events, inherited, say).run(command)


class _ParentWatch(threading.Thread):
    """In the node's process: tells the parent when the node is ready, and stops the node if the parent is killed."""

    def __init__(self, node: Node, parent: socket.socket, program: str, say: Say) -> None:
        super().__init__(name="raftlog-parent-watch", daemon=True)
        self._node = node
        self._parent = parent
        self._program = program
        self._say = say

    def run(self) -> None:
        try:
            if self._wait_until_ready():
                self._parent.sendall(READY)
                wait([self._parent])  # the parent sends nothing, so this waits for the end of the connection
        finally:
            if not self._node.readiness.is_stopping:
                os.kill(os.getpid(), signal.SIGTERM)

    def _wait_until_ready(self) -> bool:
        node, report_at = self._node, clock.monotonic() + FIRST_REPORT
        # A drained host starts its program too, which must be up before `raft drain --undo` brings the requests back.
        while reasons := node.readiness.not_ready_reasons(replace(node.status(), drained=False)):
            if clock.monotonic() >= report_at:
                self._say(f"{self._program} starts once the node is ready: {'; '.join(each.text for each in reasons)}")
                report_at = clock.monotonic() + REPORT_INTERVAL
            if wait([self._parent], POLL_INTERVAL) or node.readiness.is_stopping:
                return False
        return True


class _Events:
    """Receives this process's signals through a pipe, so that no handler runs in the middle of a step."""

    def __init__(self, forwarded: set[int]) -> None:
        self._forwarded = forwarded
        self._read_end, self._write_end = os.pipe()
        os.set_blocking(self._write_end, False)
        signal.set_wakeup_fd(self._write_end, warn_on_full_buffer=False)
        for number in (*forwarded, signal.SIGCHLD):
            signal.signal(number, lambda *_: None)
        signal.raise_signal(signal.SIGCHLD)  # the node may have ended already

    def wait(self, *sockets: socket.socket) -> list[int]:
        """Wait for a signal, the end of a child or a readable socket. Return the signals that are for the program."""
        if self._read_end not in wait([self._read_end, *sockets]):
            return []
        return [number for number in os.read(self._read_end, 4096) if number in self._forwarded]

    def close(self) -> None:
        """Close the pipe. The signal handlers stay, so that a late signal cannot replace the exit code."""
        signal.set_wakeup_fd(-1)
        os.close(self._read_end)
        os.close(self._write_end)


class _Parent:
    """The first process. It starts the program after the node, and stops the node after the program."""

    def __init__(self, node_pid: int, to_node: socket.socket, events: _Events, inherited: Inherited, say: Say) -> None:
        self._node_pid = node_pid
        self._to_node = to_node
        self._events = events
        self._inherited = inherited
        self._say = say
        self._supervisor_pid = 0  # until the program starts
        self._exit_codes: dict[int, int] = {}  # of those two children, by PID
        self._stop_signal = 0  # the first of STOP_SIGNALS that has arrived and is not ignored

    def run(self, command: Sequence[str]) -> int:
        try:
            if self._wait_for_node():
                return self._run_program(command)
            self._say(f"{command[0]} was not started")
            return 128 + self._stop_signal if self._stop_signal else self._exit_codes[self._node_pid] or FAILED
        finally:
            self._stop_node()

    def _wait_for_node(self) -> bool:
        """Return True once the node is ready, or False if it ends or this process is asked to stop."""
        sockets = [self._to_node]
        while True:
            self._wait(*sockets)
            if self._stop_signal or self._node_pid in self._exit_codes:
                return False
            if wait(sockets, 0):
                if self._to_node.recv(1) == READY:
                    return True
                sockets.clear()  # the node is exiting

    def _run_program(self, command: Sequence[str]) -> int:
        self._say(f"the node is ready; starting {command[0]}")
        node_failure = 0
        orphan_timeout = max(KILL_TIMEOUT, current_settings().shutdown_timeout)
        with closing(WrappedCommand(self._inherited)) as program:
            supervisor = program.start(command, os.environ, grace=KILL_TIMEOUT, orphan_timeout=orphan_timeout)
            self._supervisor_pid = supervisor.pid
            while supervisor.pid not in self._exit_codes:
                if not node_failure and (node_failure := self._node_failure()):
                    self._say(f"the node has ended, so {command[0]} is stopped")
                    program.terminate()
                for number in self._wait():
                    program.forward(number)
                    if number == signal.SIGHUP:
                        self._signal_child(self._node_pid, number)
        supervisor.returncode = self._exit_codes[supervisor.pid]  # Popen must not wait for it again
        return node_failure or self._exit_codes[supervisor.pid]

    def _node_failure(self) -> int:
        """Return the exit code to report for a node that has ended before the program, or 0."""
        code = self._exit_codes.get(self._node_pid)
        if code is None or (code == 0 and self._stop_signal):  # by default, systemd signals the node too
            return 0
        return code or FAILED

    def _signal_child(self, pid: int, number: int) -> None:
        if pid not in self._exit_codes:
            os.kill(pid, number)

    def _stop_node(self) -> None:
        self._signal_child(self._node_pid, signal.SIGTERM)
        while self._node_pid not in self._exit_codes:
            if signal.SIGINT in self._wait():  # Ctrl-C ends the node's wait for other processes
                self._signal_child(self._node_pid, signal.SIGINT)

    def _wait(self, *sockets: socket.socket) -> list[int]:
        """Wait for an event, and return the signals that are for the program.

        Unlike _Events.wait(), this also records a stop signal, and reaps every child that has ended, including orphans.
        """
        received = self._events.wait(*sockets)
        for number in received:
            if number in STOP_SIGNALS and number not in self._inherited.ignored_signals:
                self._stop_signal = self._stop_signal or number
        with suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                pid, code = ended[0], os.waitstatus_to_exitcode(ended[1])
                if pid in (self._node_pid, self._supervisor_pid):
                    self._exit_codes[pid] = 128 - code if code < 0 else code
        return received
