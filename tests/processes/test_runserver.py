"""`runserver` runs scheduled calls without `raft run`."""

import os
import signal
import subprocess

import pytest

from tests.hosts import HostCluster
from tests.waiting import wait_until

pytestmark = pytest.mark.long("scenarios")

SETTINGS = """
from tests.processes.orm_settings import *
INSTALLED_APPS = [*INSTALLED_APPS, "notes"]
DEBUG = True
"""
COMMANDS = """
import time
from django.contrib.auth.models import Group
from raftlog import command

@command
def note() -> None:
    time.sleep(1)  # longer than an idle node stays
    Group.objects.create(name="{text}")
"""
SCHEDULE = """
from datetime import timedelta
from notes.commands import note
note.using(run_after=timedelta(seconds=1)).schedule()
"""


def test_runserver_runs_the_calls_of_other_processes_and_reloads_their_code(tmp_path):
    (tmp_path / "notes").mkdir()
    (tmp_path / "notes_settings.py").write_text(SETTINGS)
    commands, output = tmp_path / "notes/commands.py", tmp_path / "runserver.log"
    commands.write_text(COMMANDS.format(text="old"))
    with HostCluster(1, tmp_path, settings_module="notes_settings") as cluster, output.open("w") as log:
        host = cluster["a"]
        host.directory.mkdir()
        path = os.pathsep.join([str(tmp_path), host.environment.get("PYTHONPATH", "")])
        host.environment |= {"PYTHONPATH": path, "PYTHONUNBUFFERED": "1"}
        host.manage("migrate")

        def run_a_call(text):
            host.shell(SCHEDULE)
            wait_until(lambda: (text,) in host.query("SELECT name FROM auth_group"))

        command = [*host.command, "runserver", "127.0.0.1:0"]
        with subprocess.Popen(command, env=host.environment, stdout=log, stderr=log, start_new_session=True) as server:
            try:
                run_a_call("old")
                commands.write_text(COMMANDS.format(text="edited"))
                wait_until(lambda: output.read_text().count("Quit the server") == 2)
                run_a_call("edited")
            finally:
                os.killpg(server.pid, signal.SIGKILL)
    assert "Traceback" not in output.read_text()
