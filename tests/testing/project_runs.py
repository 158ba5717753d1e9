"""Runs the tests of another project in a process of their own."""

import importlib.metadata
import os
import subprocess
import sys
from pathlib import Path

from tests.startup import STARTUP

ROOT = Path(__file__).parents[2]


def run(directory, *arguments, **environment):
    return subprocess.run(
        [sys.executable, *arguments],
        cwd=directory,
        env={**os.environ, "PYTHONPATH": f"{ROOT}:{directory}:{STARTUP}", **environment},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )


def run_pytest(directory, *arguments):
    # pytest finds the plugin only if this checkout is installed, with its present entry points.
    is_found = "raftlog" in {entry.name for entry in importlib.metadata.entry_points(group="pytest11")}
    plugin = [] if is_found else ["-p", "raftlog.testing.pytest_plugin"]
    return run(directory, "-m", "pytest", "-p", "no:cacheprovider", *plugin, *arguments)
