"""Runs a shell command while holding a lock, for `raft lock` and `raft singleton`."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from types import FrameType
from typing import Any, Final

from raftlog.contrib.locks import supervisor
from raftlog.contrib.locks.lease import Lease
from raftlog.contrib.locks.supervisor import LOST
from raftlog.utils import clock

NOT_HELD: Final = 75  # exit code: the lock was not free, and the command was not run

# The time between SIGTERM and SIGKILL is this fraction of the ttl, but at most LONGEST_GRACE seconds.
GRACE: Final = 0.2
LONGEST_GRACE: Final = 10.0
TELL_INTERVAL: Final = 0.1  # seconds between messages to the supervisor


class Stopped(BaseException):
    """A signal arrived while this process was waiting for the lock. Signals.received has the signal's number."""


class Signals:
    """Handles SIGTERM, SIGINT and SIGHUP inside its block, in the main thread.

    This object remembers the first signal and forwards all of them to the running command, except for Ctrl-C in a
    terminal, which reaches the command directly.
    """

    def __init__(self) -> None:
        self.received = 0  # the first signal that arrived, or 0
        self.target: subprocess.Popen[bytes] | None = None  # the running command, set by run_under()
        self._is_waiting = False  # inside end_waiting()
        self._before: dict[int, Any] = {}  # signal -> the handler that __exit__ restores

    def __enter__(self) -> Signals:
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            self._before[number] = signal.signal(number, self._take)
        return self

    def __exit__(self, *exc_info: object) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)

    @contextmanager
    def end_waiting(self) -> Iterator[None]:
        """Inside this block, a signal raises Stopped."""
        self._is_waiting = True
        try:
            if self.received:
                raise Stopped
            yield
        finally:
            self._is_waiting = False

    def _take(self, number: int, frame: FrameType | None) -> None:
        self.received = self.received or number
        if self._is_waiting:
            raise Stopped
        if self.target is not None and not (number == signal.SIGINT and has_terminal()):
            self.target.send_signal(number)


def has_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()


def start_supervisor(
    command: Sequence[str], pipe: int, grace: float, environment: Mapping[str, str], *, signals_children: bool
) -> subprocess.Popen[bytes]:
    """Start a command under supervisor.py, which takes over `pipe`. `grace` is the seconds from SIGTERM to SIGKILL."""
    arguments = [str(pipe), str(grace), str(int(signals_children)), *command]
    try:
        return subprocess.Popen(
            [sys.executable, "-I", "-S", supervisor.__file__, *arguments],
            env=environment,
            pass_fds=[pipe],
            # In a terminal the kernel forwards Ctrl-C. Otherwise the caller does.
            process_group=None if has_terminal() else 0,
        )
    finally:
        os.close(pipe)


def run_under(lease: Lease, command: Sequence[str], signals: Signals, *, say: Callable[[str], None]) -> int:
    """Run a command and return its exit code, 128 + N if signal N killed the command, or LOST if the lock was lost.

    The command gets the token in RAFTLOG_FENCING_TOKEN and the lock's name in RAFTLOG_LOCK. Without a terminal the
    command runs in its own process group, so its children are terminated too. With a terminal they are not.
    """
    read_end, write_end = os.pipe()
    os.set_blocking(write_end, False)
    environment = os.environ | {"RAFTLOG_FENCING_TOKEN": str(lease.token), "RAFTLOG_LOCK": lease.name}
    grace = min(lease.ttl * GRACE, LONGEST_GRACE)
    _tell(write_end, lease)
    process = start_supervisor(command, read_end, grace, environment, signals_children=not has_terminal())
    try:
        signals.target = process
        if signals.received:
            process.send_signal(signals.received)
        while True:
            try:
                code = process.wait(TELL_INTERVAL)
                break
            except subprocess.TimeoutExpired:
                _tell(write_end, lease)
    finally:
        signals.target = None
        os.close(write_end)
    if code == LOST and lease.remaining <= grace + TELL_INTERVAL:  # the supervisor acts while that much time is left
        say(f"the lock {lease.name!r} (token {lease.token}) was lost, so {command[0]} was stopped. Try a longer --ttl")
    return 128 - code if code < 0 else code  # negative if the supervisor was killed, and the command with it


def _tell(pipe: int, lease: Lease) -> None:
    remaining = lease.remaining
    line = f"{clock.monotonic() + remaining:.3f}\n" if remaining else "lost\n"
    with suppress(BlockingIOError, BrokenPipeError):  # the supervisor is paused, or has exited as wait() will show
        os.write(pipe, line.encode())
