"""Hosts for test_setup_paths.py and test_readme.py: copies of a project that `startproject` made, on this machine."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

from tests.startup import STARTUP

ROOT = Path(__file__).parents[2]


class Host:
    """One copy of the project in `folder.parent / "template"`. `settings` is added to its settings."""

    def __init__(self, folder, node_id, settings):
        self.folder = folder
        self.node_id = node_id
        self.process = None  # its `raft run`, from run_node() on
        shutil.copytree(folder.parent / "template", folder)
        with (folder / "project" / "settings.py").open("a") as file:
            file.write(settings.replace('"NODE_ID": "a"', f'"NODE_ID": "{node_id}"'))

    def command(self, *arguments):
        return [sys.executable, "manage.py", *arguments]

    def environment(self):
        return {"PATH": "/usr/bin:/bin", "PYTHONPATH": f"{ROOT}:{STARTUP}"}

    def run(self, *arguments, answers="", **variables):
        """`answers`: what somebody types who is asked."""
        return subprocess.run(
            self.command(*arguments),
            cwd=self.folder,
            env=self.environment() | variables,
            input=answers,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )

    def manage(self, *arguments, **keywords):
        done = self.run(*arguments, **keywords)
        assert done.returncode == 0, f"{arguments} failed:\n{done.stdout}{done.stderr}"
        return done.stdout

    def run_node(self):
        with (self.folder / "node.log").open("wb") as output:
            self.process = subprocess.Popen(
                self.command("raft", "run"), cwd=self.folder, env=self.environment(), stdout=output, stderr=output
            )

    def output(self):
        """The output of the host's node since its last start."""
        return (self.folder / "node.log").read_text()

    def stop(self):
        if self.process is not None:
            self.process.terminate()
            try:
                self.process.wait(20)
            finally:
                self.process.kill()
                self.process.wait()
