"""The process between `raft lock` and its command, which terminates the command before anyone else gets the lock.

The supervisor is a single-threaded script without site-packages. The parent repeatedly sends the supervisor, over a
pipe, the deadline until which the lock is guaranteed. If the parent is paused, killed or partitioned, the deadline
stops advancing, and the supervisor sends SIGTERM shortly before the deadline and SIGKILL at the deadline. The clock
keeps running while the host sleeps.

`raft run -- PROGRAM` uses the supervisor without a deadline, and closes the pipe if the node ends.

    supervisor.py PIPE GRACE GROUP COMMAND...

The exit code is the command's, 128 + N if signal N killed the command, or LOST if the supervisor terminated the
command.
"""

import ctypes
import os
import select
import signal
import subprocess
import sys
import time
from contextlib import suppress

LOST = 76  # the command was terminated because the lock was lost
NOT_STARTED = 127
PASSED_ON = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
NO_DEADLINE = b"inf\n"  # a message from the parent
LONGEST_WAIT = 3600.0  # seconds, because select() refuses an infinite timeout
_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def now() -> float:
    return time.clock_gettime(_CLOCK)


class Deadline:
    """Reads the parent's messages. The lock is guaranteed until `until`, unless `is_lost` is true."""

    def __init__(self, pipe: int) -> None:
        self.pipe = pipe
        self.is_open = True  # until the parent closes the pipe or dies
        self.is_lost = False
        self.until = now() + 3600.0  # a placeholder: main() reads the first message before the command starts
        self._rest = b""  # an incomplete message

    def read(self) -> None:
        data = os.read(self.pipe, 65_536)
        if not data:
            self.is_open = False
            return
        *lines, self._rest = (self._rest + data).split(b"\n")
        for line in lines:
            if line == b"lost":
                self.is_lost = True
            else:
                self.until = float(line)


class Supervisor:
    """Supervises one command.

    If `group` is true, the command gets its own process group, which is signalled as a whole.
    """

    def __init__(self, command: list[str], grace: float, group: bool) -> None:
        self.grace = grace
        self.group = group
        self.kill_at: float | None = None  # when SIGKILL is due; check() sets this once, with SIGTERM
        self.child = subprocess.Popen(command, process_group=0 if group else None, preexec_fn=die_with_parent)

    def send(self, number: int) -> None:
        if self.child.poll() is None:
            if self.group:
                os.killpg(self.child.pid, number)
            else:
                self.child.send_signal(number)

    def pass_on(self, number: int) -> None:
        """Forward a signal, except Ctrl-C to a command in our own process group, which got Ctrl-C directly."""
        with suppress(ProcessLookupError):
            if number != signal.SIGINT or os.getpgid(self.child.pid) != os.getpgrp():
                self.send(number)

    def check(self, deadline: Deadline) -> float:
        """Send the signals that are due and return the seconds until the next check."""
        at = now()
        if self.kill_at is None:
            if deadline.is_open and not deadline.is_lost and at < deadline.until - self.grace:
                return deadline.until - self.grace - at
            self.kill_at = min(at + self.grace, deadline.until)
            self.send(signal.SIGTERM)
        if at >= self.kill_at:
            self.send(signal.SIGKILL)
            return 1.0
        return self.kill_at - at

    def exit_code(self) -> int:
        code = self.child.wait()
        if self.group:  # processes that the command has left behind
            with suppress(ProcessLookupError):
                os.killpg(self.child.pid, signal.SIGKILL)
        if self.kill_at is not None:
            return LOST
        return 128 - code if code < 0 else code


def die_with_parent() -> None:
    """On Linux, have the kernel send SIGKILL to the command if the supervisor is killed."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, PASSED_ON)
    with suppress(OSError, AttributeError):
        ctypes.CDLL(None).prctl(1, signal.SIGKILL)


def main(pipe: int, grace: float, group: bool, command: list[str]) -> int:
    wake_read, wake_write = os.pipe()
    os.set_blocking(wake_write, False)
    signal.set_wakeup_fd(wake_write, warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    deadline = Deadline(pipe)
    deadline.read()
    # Signals that arrive while the command is starting are held and forwarded afterwards.
    signal.pthread_sigmask(signal.SIG_BLOCK, PASSED_ON)
    try:
        supervisor = Supervisor(command, grace, group)
    except OSError as error:
        sys.stderr.write(f"{command[0]}: {error.strerror}. Check the command's name, its mode, and PATH\n")
        return NOT_STARTED
    if signal.SIGINT in signal.sigpending():  # the signal may have arrived before the command existed
        supervisor.send(signal.sigwait([signal.SIGINT]))
    for number in PASSED_ON:
        signal.signal(number, lambda received, _: supervisor.pass_on(received))
    signal.pthread_sigmask(signal.SIG_UNBLOCK, PASSED_ON)
    while supervisor.child.poll() is None:
        timeout = min(supervisor.check(deadline), LONGEST_WAIT)
        watched = [wake_read, pipe] if deadline.is_open else [wake_read]
        ready, _, _ = select.select(watched, [], [], max(timeout, 0.0))
        if wake_read in ready:
            os.read(wake_read, 4096)
        if pipe in ready:
            deadline.read()
    return supervisor.exit_code()


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), float(sys.argv[2]), sys.argv[3] == "1", sys.argv[4:]))
