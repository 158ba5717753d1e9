"""Starts the command of `raft lock`, `raft singleton` or `raft run` as if the wrapper's own parent had started it."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

from raftlog.management import supervisor
from raftlog.management.supervisor import FORWARDED, Options
from raftlog.utils import prctl

STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)
JOB_CONTROL_SIGNALS: Final = {signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU}


class Inherited(NamedTuple):
    """What the wrapper was started with, and passes on to its command."""

    stdout: int | None  # a copy of the descriptor
    ignored_signals: list[int]
    has_terminal: bool

    @property
    def forwarded_signals(self) -> set[int]:
        """The signals to forward to the command, including the ignored ones, because the command may install a handler.

        In a terminal, Ctrl-Z must suspend the wrapper too, or the shell would keep waiting for it.
        """
        return FORWARDED - JOB_CONTROL_SIGNALS if self.has_terminal else FORWARDED


@contextmanager
def wrapping() -> Iterator[Inherited]:
    """Make this process a wrapper. Enter the block in the main thread, before installing any signal handler."""
    ignored = [number for number in (*FORWARDED, signal.SIGCHLD) if signal.getsignal(number) == signal.SIG_IGN]
    if signal.SIGCHLD in ignored:  # the kernel would discard the exit codes of our children
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    with _stdout_reserved() as stdout:
        yield Inherited(stdout, ignored, has_terminal())


@contextmanager
def _stdout_reserved() -> Iterator[int | None]:
    """Redirect standard output, which the project's LOGGING may use, to standard error. Yields the original."""
    if sys.__stdout__ is None or sys.__stderr__ is None:  # one was closed when this process started
        yield None
        return
    sys.__stdout__.flush()
    original = os.dup(1)
    os.dup2(2, 1)
    try:
        yield original
    finally:
        sys.__stdout__.flush()
        os.dup2(original, 1)
        os.close(original)


@contextmanager
def adopting_orphans() -> Iterator[Callable[[], None]]:
    """Become the parent of the command's processes if its supervisor dies. Yields a function that kills them."""
    unrelated = supervisor.descendants().keys()

    def kill_orphans() -> None:
        while orphans := supervisor.descendants().keys() - unrelated:
            for pid in orphans:
                supervisor.kill(pid, signal.SIGKILL)
            for pid in orphans:
                with suppress(ChildProcessError):  # it becomes a child once its parent has ended
                    os.waitpid(pid, 0)

    prctl.adopt_orphans(True)
    try:
        yield kill_orphans
    finally:
        prctl.adopt_orphans(False)


def has_terminal() -> bool:
    """Return whether there is a controlling terminal, which sends signals even if all streams are redirected."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


class WrappedCommand:
    """The wrapper's end of the pipe to supervisor.py. Messages from before start() wait in the pipe."""

    def __init__(self, inherited: Inherited) -> None:
        self._inherited = inherited
        self._read_end, self._write_end = os.pipe()
        os.set_blocking(self._write_end, False)

    def start(
        self, command: Sequence[str], environment: Mapping[str, str], *, grace: float, orphan_timeout: float
    ) -> subprocess.Popen[bytes]:
        """Return the supervisor's process. See Options for the arguments."""
        has_own_group = not self._inherited.has_terminal
        options = Options(self._read_end, grace, orphan_timeout, has_own_group, self._inherited.ignored_signals)
        os.set_inheritable(self._read_end, True)
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, FORWARDED)  # until the supervisor has its handlers
        try:
            return subprocess.Popen(
                [sys.executable, "-I", "-S", supervisor.__file__, json.dumps(options._asdict()), *command],
                env=environment,
                stdout=self._inherited.stdout,
                close_fds=False,  # for `3>file` and `<(...)`. The files that Python opens are not inheritable
                process_group=0 if has_own_group else None,
            )
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def set_deadline(self, deadline: float) -> None:
        self._send(f"until {deadline:.3f}")

    def forward(self, number: int) -> None:
        self._send(f"signal {number:d}")

    def terminate(self) -> None:
        self._send("lost")

    def close(self) -> None:
        os.close(self._read_end)
        os.close(self._write_end)

    def _send(self, message: str) -> None:
        with suppress(BlockingIOError):  # the supervisor is paused
            os.write(self._write_end, f"{message}\n".encode())
