"""A Redis server that a test can stop and start again."""

import subprocess

from raftlog.testing.processes import free_ports
from tests import services


class Redis:
    """A server of the test's own, which it may stop."""

    def __init__(self, directory):
        services.program("redis-server")
        (self.port,) = free_ports(1)
        self._directory = directory
        self._process = None

    def start(self):
        self._process = subprocess.Popen(
            ["redis-server", "--port", str(self.port), "--bind", "127.0.0.1", "--save", "", "--dir", self._directory],
            stdout=subprocess.DEVNULL,
        )

    def stop(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None
