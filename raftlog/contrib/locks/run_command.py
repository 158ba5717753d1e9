"""Runs a shell command while holding a lock, for `raft lock` and `raft singleton`."""

import os
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from math import inf
from types import FrameType
from typing import Any, Final

from raftlog.contrib.locks.lease import Lease
from raftlog.management.supervisor import LOST
from raftlog.management.wrapped import STOP_SIGNALS, Inherited, WrappedCommand, adopting_orphans
from raftlog.utils import clock

NOT_HELD: Final = 75  # exit code: the lock was not free, and the command was not run

# The time between SIGTERM and SIGKILL is this fraction of the ttl, but at most LONGEST_GRACE seconds.
GRACE: Final = 0.2
LONGEST_GRACE: Final = 10.0
TELL_INTERVAL: Final = 0.1  # seconds between messages to the supervisor
RELOAD_TIME: Final = 30.0  # seconds; a command that outlives SIGHUP by this long has taken it as a request to reload


class Stopped(BaseException):
    """A signal arrived while this process was waiting for the lock. Signals.received has the signal's number."""


class Signals:
    """Inside its block, forwards signals to the running command, and remembers a request to stop. Main thread only."""

    def __init__(self, inherited: Inherited) -> None:
        self.inherited = inherited
        self.received = 0  # the first signal that asked this process to stop, or 0
        self._target: WrappedCommand | None = None  # inside forward_to()
        self._hangup_at = -inf  # when SIGHUP was last forwarded
        self._is_waiting = False  # inside end_waiting()
        self._before: dict[int, Any] = {}  # signal -> the handler that __exit__ restores

    def __enter__(self) -> Signals:
        for number in self.inherited.forwarded_signals:
            self._before[number] = signal.signal(number, self._take) or signal.SIG_DFL
        return self

    def __exit__(self, *exc_info: object) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)

    @contextmanager
    def end_waiting(self) -> Iterator[None]:
        """Make a request to stop raise Stopped, for the duration of the block."""
        self._is_waiting = True
        try:
            if self.received:
                raise Stopped
            yield
        finally:
            self._is_waiting = False

    @contextmanager
    def forward_to(self, target: WrappedCommand) -> Iterator[None]:
        self._target = target
        try:
            yield
        finally:
            self._target = None
            if clock.monotonic() < self._hangup_at + RELOAD_TIME:
                self.received = self.received or signal.SIGHUP

    def _take(self, number: int, frame: FrameType | None) -> None:
        if self._target is not None:
            self._target.forward(number)
        if number in self.inherited.ignored_signals:
            return
        if number == signal.SIGHUP and self._target is not None:
            self._hangup_at = clock.monotonic()
        elif number in (*STOP_SIGNALS, signal.SIGHUP):
            self.received = self.received or number
            if self._is_waiting:
                self._is_waiting = False  # a second signal must not interrupt the withdrawal from the queue
                raise Stopped


def run_under(lease: Lease, command: Sequence[str], signals: Signals, *, say: Callable[[str], None]) -> int:
    """Run a command and return its exit code, 128 + N if signal N killed the command, or LOST if the lock was lost.

    The command gets the token in RAFTLOG_FENCING_TOKEN and the lock's name in RAFTLOG_LOCK.
    """
    environment = os.environ | {"RAFTLOG_FENCING_TOKEN": str(lease.token), "RAFTLOG_LOCK": lease.name}
    grace = min(lease.ttl * GRACE, LONGEST_GRACE)
    with (
        closing(WrappedCommand(signals.inherited)) as wrapped,
        signals.forward_to(wrapped),
        adopting_orphans() as kill_orphans,
    ):
        if signals.received:
            return 128 + signals.received
        wrapped.set_deadline(clock.monotonic() + lease.remaining)
        process = wrapped.start(command, environment, grace=grace, orphan_timeout=LONGEST_GRACE)
        while True:
            try:
                code = process.wait(TELL_INTERVAL)
                break
            except subprocess.TimeoutExpired:
                _tell(wrapped, lease)
        if code < 0:  # the supervisor was killed, and nothing else would stop its processes before the next holder's
            kill_orphans()
    if code == LOST and lease.remaining <= grace + TELL_INTERVAL:  # the supervisor acts while that much time is left
        say(f"the lock {lease.name!r} (token {lease.token}) was lost, so {command[0]} was stopped. Try a longer --ttl")
    return 128 - code if code < 0 else code  # negative if the supervisor was killed, and the command with it


def _tell(wrapped: WrappedCommand, lease: Lease) -> None:
    now = clock.monotonic()  # first, so that a pause of this process cannot extend the deadline
    if remaining := lease.remaining:
        wrapped.set_deadline(now + remaining)
    else:
        wrapped.terminate()
