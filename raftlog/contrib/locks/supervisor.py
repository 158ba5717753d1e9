"""The small process between `raft lock` and its command. It ends the command before another process gets the lock.

It is a script with one thread and no site-packages. Over a pipe, its parent says again and again until when the lock
is surely held. If the parent is stopped, killed or cut off, no newer moment comes. Then the warden sends SIGTERM to the
command some seconds before that moment, and SIGKILL at that moment. The clock goes on while the machine sleeps.

    supervisor.py PIPE GRACE GROUP COMMAND...

Exit code: the command's; 128 + N where signal N ended it; LOST where the warden did.
"""

import ctypes
import os
import select
import signal
import subprocess
import sys
import time
from contextlib import suppress

LOST = 76  # the lock was lost, and the command was ended for it
NOT_STARTED = 127
PASSED_ON = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def now() -> float:
    return time.clock_gettime(_CLOCK)


class Moments:
    """The messages of the parent, which read() takes in. The lock is surely held until `until`, unless `is_lost`."""

    def __init__(self, pipe: int) -> None:
        self.pipe = pipe
        self.is_open = True  # False: the parent has closed the pipe, or has died
        self.is_lost = False
        self.until = now() + 3600.0  # a placeholder: main() reads the first message before the command starts
        self._rest = b""  # the beginning of a message whose end was not read yet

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
    """One command. `group`: it has a process group of its own, and the whole group is ended."""

    def __init__(self, command: list[str], grace: float, group: bool) -> None:
        self.grace = grace
        self.group = group
        self.kill_at: float | None = None  # when SIGKILL is due; look() sets it once, as it sends SIGTERM
        self.child = subprocess.Popen(command, process_group=0 if group else None, preexec_fn=die_with_parent)

    def send(self, number: int) -> None:
        if self.child.poll() is None:
            if self.group:
                os.killpg(self.child.pid, number)
            else:
                self.child.send_signal(number)

    def pass_on(self, number: int) -> None:
        """Ctrl-C in a terminal reaches the warden's whole process group. A command in that group has it already."""
        with suppress(ProcessLookupError):
            if number != signal.SIGINT or os.getpgid(self.child.pid) != os.getpgrp():
                self.send(number)

    def look(self, moments: Moments) -> float:
        """Send the signals that are due. Returns the seconds until the next look."""
        at = now()
        if self.kill_at is None:
            if moments.is_open and not moments.is_lost and at < moments.until - self.grace:
                return moments.until - self.grace - at
            self.kill_at = min(at + self.grace, moments.until)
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
    """On Linux: the kernel sends SIGKILL to the command when the warden is killed."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, PASSED_ON)
    with suppress(OSError, AttributeError):
        ctypes.CDLL(None).prctl(1, signal.SIGKILL)


def main(pipe: int, grace: float, group: bool, command: list[str]) -> int:
    wake_read, wake_write = os.pipe()
    os.set_blocking(wake_write, False)
    signal.set_wakeup_fd(wake_write, warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    moments = Moments(pipe)
    moments.read()
    # Signals that come while the command starts are kept, and passed on to it afterwards.
    signal.pthread_sigmask(signal.SIG_BLOCK, PASSED_ON)
    try:
        supervisor = Supervisor(command, grace, group)
    except OSError as error:
        sys.stderr.write(f"{command[0]}: {error.strerror}. Check the command's name, its mode, and PATH\n")
        return NOT_STARTED
    if signal.SIGINT in signal.sigpending():  # it may have come before the command was there
        supervisor.send(signal.sigwait([signal.SIGINT]))
    for number in PASSED_ON:
        signal.signal(number, lambda received, _: supervisor.pass_on(received))
    signal.pthread_sigmask(signal.SIG_UNBLOCK, PASSED_ON)
    while supervisor.child.poll() is None:
        timeout = supervisor.look(moments)
        watched = [wake_read, pipe] if moments.is_open else [wake_read]
        ready, _, _ = select.select(watched, [], [], max(timeout, 0.0))
        if wake_read in ready:
            os.read(wake_read, 4096)
        if pipe in ready:
            moments.read()
    return supervisor.exit_code()


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), float(sys.argv[2]), sys.argv[3] == "1", sys.argv[4:]))
