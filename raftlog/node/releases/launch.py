"""How this process of `raft run` was started, so that it can be started again: first as a trial, then in its place.

Only this process's own command line, directory and environment are ever used.
"""

import logging
import os
import shutil
import signal
import sys
from contextlib import suppress
from typing import Final, NoReturn

import msgspec
lazy import psutil  # only a release needs it

from raftlog.node.worker.fork_server import flush_output
from raftlog.utils import clock

CHECK_OPTION: Final = "--check-release"  # an earlier raftlog refuses it, but would ignore a variable and start a node
_HANDOVER: Final = "RAFTLOG_RESTARTED_WITH"
_SUBCOMMAND: Final = ["raft", "run"]


class Handover(msgspec.Struct):
    """What a process passes on to the program that replaces it."""

    parent_socket: int | None = None  # the connection to the first process of `raft run -- PROGRAM`
    # The rest belongs to WebProcesses.
    accepted: dict[str, str] | None = None  # the web server's value of each such setting
    accepted_beside: dict[str, str] = {}  # the node's value, when both last had the same files
    volatile: set[str] = set()


class Launch:
    """The command line, directory and environment with which this process was started.

    Create this in the main thread, as early as possible, because a deployment may switch a symbolic link at any time.
    """

    def __init__(self) -> None:
        handed_over = os.environ.pop(_HANDOVER, "")
        self.is_restart = bool(handed_over)
        self.handover = msgspec.json.decode(handed_over or "{}", type=Handover)
        self.hangup_at = 0.0  # the Unix time of the latest SIGHUP
        self.directory = _working_directory()
        self._arguments = sys.argv[1:]
        self._program = sys.orig_argv[: len(sys.orig_argv) - len(self._arguments)]
        self.links = {path: os.path.realpath(path) for path in self._starting_points()}

    def _starting_points(self) -> set[str]:
        """Return the paths by which Python has found the project. The interpreter is itself a link, to a shared one."""
        interpreter = shutil.which(sys.orig_argv[0]) or sys.executable
        named = [".", os.path.dirname(interpreter), sys.argv[0], *os.environ.get("PYTHONPATH", "").split(os.pathsep)]
        return {os.path.normpath(os.path.join(self.directory, path)) for path in named}

    @property
    def can_repeat(self) -> bool:
        """Whether the command line names `raft run`, which a script that calls call_command() does not."""
        return self._arguments[:2] == _SUBCOMMAND and self._program + self._arguments == sys.orig_argv

    def handle_hangups(self) -> None:
        """Note each SIGHUP from now on, and admit the signals that execute_again() has blocked."""

        def note(*_: object) -> None:
            self.hangup_at = clock.wall_seconds()

        signal.signal(signal.SIGHUP, note)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _blocked_signals())

    def check_command(self) -> list[str]:
        return [*self._program, *_SUBCOMMAND, CHECK_OPTION, *self._arguments[len(_SUBCOMMAND) :]]

    def environment(self) -> dict[str, str]:
        """Return the environment with which the process began. Raises OSError.

        os.environ may have gained the values of a .env file, which would hide the new values in that file.
        """
        try:
            first: dict[str, str] = psutil.Process().environ()
        except (ImportError, psutil.Error) as error:
            raise OSError(f"its first environment cannot be read: {error}") from error
        first.pop(_HANDOVER, None)
        return first | {"PWD": self.directory}

    def prepare_to_execute(self) -> None:
        """Make a signal that stops the node take effect across exec(), which would lose one that Python has caught."""
        signal.pthread_sigmask(signal.SIG_BLOCK, _blocked_signals())
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, signal.SIG_DFL)

    def execute_again(self) -> NoReturn:
        """Replace this program. Call this in the main thread, after prepare_to_execute(). Raises OSError."""
        environment = self.environment() | {_HANDOVER: msgspec.json.encode(self.handover).decode()}
        os.chdir(self.directory)
        if self.handover.parent_socket is not None:
            os.set_inheritable(self.handover.parent_socket, True)
        logging.shutdown()
        flush_output()
        os.execvpe(sys.orig_argv[0], sys.orig_argv, environment)


def _blocked_signals() -> set[int]:
    """Return the signals that must wait for the new program's handlers. Process 1 would not even die of SIGTERM."""
    return {signal.SIGHUP, signal.SIGTERM} if os.getpid() == 1 else {signal.SIGHUP}


def _working_directory() -> str:
    """Return the working directory as it was named. The kernel resolves any link, but a shell leaves that in PWD."""
    with suppress(OSError):
        if os.path.isabs(named := os.environ.get("PWD", "")) and os.path.samefile(named, "."):
            return named
    return os.getcwd()
