"""Starts and stops the application processes of project/traffic.py, and collects what they have written."""

import json
import subprocess
import sys
from pathlib import Path

from raftlog.testing.processes import ending_with_caller
from tests.hosts import TIMEOUT


class Application:
    def __init__(self, name, host, build):
        self.name, self.host, self.build = name, host, build
        self._output = host.directory / f"{name}.jsonl"
        command = ending_with_caller(sys.executable, "-P", "-m", "tests.upgrade.project.traffic", name)
        with self._output.open("w") as output, host.log_file.open("a") as log:
            self.process = subprocess.Popen(
                command, env=build.environment(host.environment), stdin=subprocess.PIPE, stdout=output, stderr=log
            )

    def rounds(self):
        """Return what the process has printed for each round that it has completed."""
        *lines, _unfinished = self._output.read_text().split("\n")
        return [json.loads(line) for line in lines]

    def stop(self):
        self.process.communicate(timeout=TIMEOUT)
        assert self.process.returncode == 0, f"{self.name} has failed:\n{self.host.output(60)}"
        packages = {Path(each["package"]).parent for each in self.rounds()}
        assert packages == {self.build.directory / "raftlog"}


class Applications:
    """All application processes of a test, including those that have stopped."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._started = []
        self._running = []

    def start(self, host, build):
        application = Application(f"{host.node_id}-{build.name}-{len(self._started)}", host, build)
        self._started.append(application)
        self._running.append(application)

    def stop(self, host):
        for application in [each for each in self._running if each.host is host]:
            application.stop()
            self._running.remove(application)

    def wait_for_round(self):
        """Wait until each running process has completed a round that began after this call."""
        goals = {application: len(application.rounds()) + 2 for application in self._running}
        self._cluster.wait_until(
            lambda: all(len(application.rounds()) >= goal for application, goal in goals.items()),
            "every application has completed another round",
        )

    def rounds(self):
        return [each for application in self._started for each in application.rounds()]

    def close(self):
        for application in self._running:
            application.process.kill()
            application.process.communicate()
