"""A running node keeps the release of raftlog that it started with, while an upgrade replaces the package's files."""

import shutil
import sys

import pytest

from tests.architecture.source import PACKAGE
from tests.hosts import HostCluster

pytestmark = pytest.mark.processes

SETTINGS = """
from raftlog.testing.node_settings import *
INSTALLED_APPS = [*INSTALLED_APPS, "probe"]
"""
COMMANDS = """
import importlib, sys
from raftlog import command

@command
def import_for_the_first_time(name: str) -> str:
    assert name not in sys.modules
    return importlib.import_module(name).__file__
"""
# A process of the node's release, whose own files are intact.
CALL = """
from probe.commands import import_for_the_first_time
print(import_for_the_first_time.propose("raftlog.testing.playground.directory"))
"""


def test_a_node_and_its_worker_import_the_code_that_they_started_with(tmp_path):
    project, installed = tmp_path / "project", tmp_path / "installed"
    (project / "probe").mkdir(parents=True)
    (project / "probe_settings.py").write_text(SETTINGS)
    (project / "probe/__init__.py").touch()
    (project / "probe/commands.py").write_text(COMMANDS)
    shutil.copytree(PACKAGE, installed / "raftlog")
    command = [sys.executable, "-P", "-m", "django"]
    with HostCluster(1, tmp_path, settings_module="probe_settings", command=command) as cluster:
        host = cluster["a"]
        intact = f"{project}:{host.environment['PYTHONPATH']}"
        host.environment["PYTHONPATH"] = f"{installed}:{intact}"
        cluster.start()
        cluster.wait_for_leader(60)
        for path in [*installed.rglob("*.py"), *installed.rglob("*.sql")]:
            path.write_text("raise RuntimeError('another release')")

        host.environment["PYTHONPATH"], host.command = intact, [sys.executable, "-m", "django"]
        host.manage("migrate")
        assert host.shell(CALL) == str(installed / "raftlog/testing/playground/directory.py")
        for subcommand in ("status", "compact --noinput", "check-replicas"):
            host.manage("raft", *subcommand.split())
        assert "another release" not in host.log_file.read_text()
