"""`raft playground` in a pseudo-terminal, at which a test types as a user would."""

import contextlib
import os
import re
import signal
import subprocess
import threading

from raftlog.testing.processes import ending_with_caller, free_ports
from tests.hosts import TIMEOUT
from tests.waiting import wait_until

CONTROL_SEQUENCE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\r")


def consecutive_ports(count):
    """Return the first of so many free ports. All of them are taken in turn, so that no other test is given one."""
    while True:
        ports = free_ports(count)
        if ports == list(range(ports[0], ports[0] + count)):
            return ports[0]


class Playground:
    """A context manager, which kills the command if it is still running."""

    def __init__(self, command, project, environment):
        self._terminal, child = os.openpty()
        self.process = subprocess.Popen(
            ending_with_caller(*command),
            cwd=project,
            env=environment | {"COLUMNS": "400"},  # readline hides the beginning of a longer prompt
            stdin=child,
            stdout=child,
            stderr=child,
        )
        os.close(child)
        self._bytes, self._seen = b"", 0
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def __enter__(self):
        return self

    def __exit__(self, *exc_info):
        self.end(signal.SIGKILL)
        self._reader.join(TIMEOUT)
        os.close(self._terminal)

    def _read(self):
        with contextlib.suppress(OSError):  # on Linux, a terminal that nobody writes to any more raises this
            while chunk := os.read(self._terminal, 4096):
                self._bytes += chunk

    @property
    def output(self):
        return CONTROL_SEQUENCE.sub("", self._bytes.decode(errors="replace"))

    def type(self, line):
        """Type a line. expect() then looks only at what follows."""
        self._seen = len(self.output)
        os.write(self._terminal, f"{line}\n".encode())

    def expect(self, pattern):
        """Return the match, once a regular expression matches the output since the last line that was typed."""

        def search():
            has_ended = not self._reader.is_alive()
            found = re.search(pattern, self.output[self._seen :])
            assert found or not has_ended, "the playground has ended"
            return found

        try:
            return wait_until(search, pattern)
        except AssertionError as error:
            raise AssertionError(f"{error}: {pattern!r} is not in:\n{self.output}") from None

    def end(self, number=signal.SIGINT):
        self.process.send_signal(number)
        return self.process.wait(TIMEOUT)
