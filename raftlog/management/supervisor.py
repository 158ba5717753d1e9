"""The process between a wrapper such as `raft lock` and its command, which ends the command before the lock expires.

The supervisor is a single-threaded script without site-packages. The wrapper repeatedly sends it, over a pipe, the
deadline until which the lock is guaranteed. If the wrapper is paused, killed or partitioned, the deadline stops
advancing, and the supervisor sends SIGTERM shortly before the deadline and SIGKILL at the deadline. The clock keeps
running while the host sleeps. `raft run -- PROGRAM` sets no deadline, and reports a loss if the node ends.

The wrapper also sends its signals through the pipe, and the command must get each of them once:

- Without a terminal, the command has a process group of its own, so it gets only what is forwarded.
- In a terminal, it stays in the wrapper's group, so that it can read the keyboard. Ctrl-C then reaches it directly,
  whereas `kill -INT` reaches only the wrapper. The supervisor is in that group too, and so tells the two apart by
  whether it has received the signal itself.

    supervisor.py OPTIONS_AS_JSON COMMAND...

The exit code is the command's, 128 + N if signal N killed the command, or LOST if the supervisor terminated the
command.
"""

import json
import os
import select
import signal
import subprocess
import sys
import time
from contextlib import suppress
from math import inf
from typing import NamedTuple

if __name__ == "__main__":  # without site-packages, Python would not find raftlog
    sys.path.append(os.path.normpath(f"{__file__}/../../.."))

from raftlog.utils import prctl
from raftlog.utils.process_stat import read_stat

LOST = 76  # the command was terminated because the lock was lost
NOT_STARTED = 127
# These cannot be caught, or report an event in the wrapper's own process.
NOT_FORWARDED = {
    *(signal.SIGKILL, signal.SIGSTOP, signal.SIGCHLD, signal.SIGPIPE, signal.SIGXCPU, signal.SIGXFSZ, signal.SIGPROF),
    *(signal.SIGVTALRM, signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGTRAP, signal.SIGSYS),
}
FORWARDED = {int(number) for number in signal.valid_signals() - NOT_FORWARDED}
LONGEST_WAIT = 3600.0  # seconds, because select() refuses an infinite timeout
POLL_INTERVAL = 0.02  # seconds between checks for processes that are not children of this one
FORWARDING_TIME = 2.0  # seconds within which the wrapper reports a signal that its whole group has received
FLUSH_TIME = 1.0  # seconds for a process such as `tee` to finish by itself after the command has exited
KILL_TIME = 1.0  # seconds to wait for the effect of SIGKILL on the command's other processes
_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


class Options(NamedTuple):
    pipe: int
    grace: float  # seconds from SIGTERM to SIGKILL if the lock is lost
    orphan_timeout: float  # likewise, for the processes that the command leaves behind
    has_own_group: bool
    ignored_signals: list[int]


def now() -> float:
    return time.clock_gettime(_CLOCK)


def descendants() -> dict[int, int]:
    """Map this process's descendants to their process groups, parents first. The result is empty without /proc."""
    children: dict[int, dict[int, int]] = {}
    with suppress(OSError):
        if os.readlink("/proc/self") != str(os.getpid()):  # it shows another PID namespace
            return {}
        for name in filter(str.isdigit, os.listdir("/proc")):
            if stat := read_stat(name):
                children.setdefault(stat.parent, {})[int(name)] = stat.group
    found: dict[int, int] = {}
    parents = [os.getpid()]
    while parents:
        generation = children.pop(parents.pop(), {})
        found |= generation
        parents += generation
    return found


def kill(pid: int, number: int) -> bool:
    """Send a signal as os.kill() does, and return whether it has reached a process."""
    try:
        os.kill(pid, number)
    except ProcessLookupError, PermissionError:
        return False
    return True


def is_daemon(pid: int) -> bool:
    """Return whether a process has left our session. `timeout` and a shell's jobs only leave the process group."""
    try:
        return os.getsid(pid) != os.getsid(0)
    except ProcessLookupError, PermissionError:
        return True


class Wrapper:
    """Reads the wrapper's messages. The lock is guaranteed until `until`, unless `is_lost` is true."""

    def __init__(self, pipe: int) -> None:
        os.set_inheritable(pipe, False)
        self.pipe = pipe
        self.is_open = True  # until the wrapper closes the pipe or dies
        self.is_lost = False
        self.until = inf
        self.signals: list[int] = []  # not yet forwarded
        self._rest = b""  # an incomplete message

    def read(self) -> None:
        data = os.read(self.pipe, 65_536)
        if not data:
            self.is_open, self.is_lost = False, True
        *lines, self._rest = (self._rest + data).split(b"\n")
        for line in lines:
            match line.split():
                case [b"lost"]:
                    self.is_lost = True
                case [b"until", deadline]:
                    self.until = float(deadline)
                case [b"signal", number]:
                    self.signals.append(int(number))


class OwnSignals:
    """The signals that this process has received recently. Each one, and the end of a child, makes `pipe` readable."""

    def __init__(self) -> None:
        self.pipe, write_end = os.pipe()
        os.set_blocking(self.pipe, False)
        os.set_blocking(write_end, False)
        signal.set_wakeup_fd(write_end, warn_on_full_buffer=False)
        self._recent: list[int] = []
        self._expire_at = 0.0
        for number in (*FORWARDED, signal.SIGCHLD):
            signal.signal(number, lambda *_: None)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {*FORWARDED, signal.SIGCHLD})

    def read(self) -> None:
        if now() >= self._expire_at:
            self._recent.clear()
        with suppress(BlockingIOError):
            if received := [number for number in os.read(self.pipe, 65_536) if number in FORWARDED]:
                self._recent += received
                self._expire_at = now() + FORWARDING_TIME

    def clear(self) -> None:
        self.read()
        self._recent.clear()

    def take(self, number: int) -> bool:
        """Return whether this signal was received, and forget one occurrence."""
        if number not in self._recent:
            return False
        self._recent.remove(number)
        return True


class Processes:
    """The command, and the processes that it starts. Raises OSError if it cannot be started."""

    def __init__(self, command: list[str], options: Options) -> None:
        def prepare() -> None:
            prctl.signal_at_parents_end(signal.SIGKILL)
            for number in options.ignored_signals:
                signal.signal(number, signal.SIG_IGN)

        prctl.adopt_orphans(True)  # so that they remain our descendants
        self._has_own_group = options.has_own_group
        self._child = subprocess.Popen(
            command, close_fds=False, process_group=0 if options.has_own_group else None, preexec_fn=prepare
        )
        self._group = self._child.pid if options.has_own_group else os.getpgrp()

    @property
    def exit_code(self) -> int | None:
        """The command's exit code as of the last reap(), or None if it was running. It is negative after a signal."""
        return self._child.returncode

    def reap(self) -> None:
        with suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if ended[0] == self._child.pid:
                    self._child.returncode = os.waitstatus_to_exitcode(ended[1])

    def is_in_our_group(self) -> bool:
        try:
            return os.getpgid(self._child.pid) == os.getpgrp()
        except ProcessLookupError:
            return False

    def signal_command(self, number: int) -> None:
        if self.exit_code is None:
            kill(self._child.pid, number)

    def signal_all(self, number: int, *, with_daemons: bool) -> bool:
        """Signal each process once, and return whether there is any."""
        groups = descendants()
        if self.exit_code is None:
            groups.setdefault(self._child.pid, self._group)
        if self._has_own_group:
            targets = [-self._group]
        else:
            # Children go first, so that a nested supervisor knows of the signal before its wrapper forwards it.
            targets = [pid for pid in reversed(groups) if groups[pid] == self._group]
        others = [pid for pid in groups if groups[pid] != self._group]
        if with_daemons:
            targets += others
        elif number != signal.SIGTERM:  # a nested wrapper forwards that itself, and its command would get it twice
            targets += [pid for pid in others if not is_daemon(pid)]
        reached = [pid for pid in targets if kill(pid, number)]
        return bool(reached)


class Supervisor:
    """Starts a command, and supervises it until all its processes have ended. Raises like Processes."""

    def __init__(self, command: list[str], options: Options) -> None:
        self._options = options
        self._wrapper = Wrapper(options.pipe)
        self._signals = OwnSignals()
        self._processes = Processes(command, options)
        self._signals.clear()  # the command did not exist when these arrived
        self._processes.reap()  # they include the SIGCHLD of a command that has ended already
        self._is_lost = False
        self._has_terminated_all = False
        self._kill_at = inf

    def run(self) -> int:
        while (code := self._processes.exit_code) is None:
            self._wait(self._enforce_deadline())
        self._end_orphans(FLUSH_TIME if code >= 0 else 0.0)
        if self._is_lost:
            return LOST
        return 128 - code if code < 0 else code

    def _end_orphans(self, delay: float) -> None:
        """End the processes that the command has left behind, beginning with SIGTERM after `delay` seconds.

        For example, a shell ends at SIGTERM and leaves its child behind, which needs the lock or the node to stop
        cleanly.
        """
        terminate_at = now() + delay
        self._kill_at = min(self._kill_at, terminate_at + self._options.orphan_timeout)
        while self._signal_all(0):
            if now() >= terminate_at:
                self._terminate_all()
            is_overdue = now() >= self._kill_at + KILL_TIME
            self._wait(min(self._enforce_deadline(), POLL_INTERVAL))
            if is_overdue:
                return

    def _enforce_deadline(self) -> float:
        """Send the signals that are due, and return the seconds until the next are."""
        until, grace = self._wrapper.until, self._options.grace
        if not self._is_lost and (self._wrapper.is_lost or now() >= until - grace):
            self._is_lost = True
            self._kill_at = min(self._kill_at, now() + grace, until)
            if until == inf:  # no lock is at stake, so gunicorn or Celery may stop its own workers
                self._processes.signal_command(signal.SIGTERM)
            else:
                self._terminate_all()
        if now() >= self._kill_at:
            self._signal_all(signal.SIGKILL)
            return POLL_INTERVAL
        return (self._kill_at if self._is_lost else until - grace) - now()

    def _terminate_all(self) -> None:
        if not self._has_terminated_all:
            self._has_terminated_all = True
            self._signal_all(signal.SIGTERM)

    def _signal_all(self, number: int) -> bool:
        return self._processes.signal_all(number, with_daemons=self._is_lost)

    def _wait(self, timeout: float) -> None:
        wrapper = self._wrapper
        watched = [self._signals.pipe, wrapper.pipe] if wrapper.is_open else [self._signals.pipe]
        ready, _, _ = select.select(watched, [], [], min(max(timeout, 0.0), LONGEST_WAIT))
        if wrapper.pipe in ready:
            wrapper.read()
        self._signals.read()  # second, so that it includes every signal to the group that the wrapper has reported
        self._processes.reap()
        for number in wrapper.signals:
            if not (self._signals.take(number) and self._processes.is_in_our_group()):
                self._processes.signal_command(number)
        wrapper.signals.clear()


def main(options: Options, command: list[str]) -> int:
    try:
        supervisor = Supervisor(command, options)
    except OSError as error:
        sys.stderr.write(f"{command[0]}: {error.strerror}. Check the command's name, its mode, and PATH\n")
        return NOT_STARTED
    code = supervisor.run()
    signal.pthread_sigmask(signal.SIG_BLOCK, FORWARDED)  # Python removes the handlers before it exits
    return code


if __name__ == "__main__":
    sys.exit(main(Options(**json.loads(sys.argv[1])), sys.argv[2:]))
