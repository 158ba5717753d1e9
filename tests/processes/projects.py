"""Hosts for test_setup_paths.py and test_readme.py: copies of a project that `startproject` made, on this machine."""

import shutil
import subprocess
import sys
from pathlib import Path

from tests.hosts import TIMEOUT, Host
from tests.startup import STARTUP

ROOT = Path(__file__).parents[2]


class ProjectHost(Host):
    """A copy of the project in `directory.parent / "template"`. All its settings are in its settings.py."""

    def __init__(self, directory, node_id, settings):
        command = ["/usr/bin/env", "-C", str(directory), sys.executable, "manage.py"]
        super().__init__({"NODE_ID": node_id, "DATA_DIR": directory / "raft"}, directory, command, {})
        self.environment = {"PATH": "/usr/bin:/bin", "PYTHONPATH": f"{ROOT}:{STARTUP}"}
        shutil.copytree(directory.parent / "template", directory)
        with (directory / "project" / "settings.py").open("a") as file:
            file.write(settings.replace('"NODE_ID": "a"', f'"NODE_ID": "{node_id}"'))

    def run(self, *arguments, answers="", **variables):
        """`answers`: what somebody types who is asked."""
        return subprocess.run(
            [*self.command, *arguments],
            env=self.environment | variables,
            input=answers,
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
            check=False,
        )

    def manage(self, *arguments, **keywords):
        done = self.run(*arguments, **keywords)
        assert done.returncode == 0, f"{arguments} failed:\n{done.stdout}{done.stderr}"
        return done.stdout

    def start(self):
        self.log_file.unlink(missing_ok=True)
        super().start()

    def output(self, lines=10_000):
        """The output of the host's node since its last start."""
        return super().output(lines)
