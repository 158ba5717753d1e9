"""`runserver` runs scheduled calls without `raft run`."""

import json
import os
import signal
import subprocess
import sys

import pytest

from tests import services
from tests.hosts import HostCluster
from tests.waiting import wait_until

pytestmark = pytest.mark.long("scenarios")

SETTINGS = """
from tests.processes.orm_settings import *
INSTALLED_APPS = [*INSTALLED_APPS, "notes"]
DEBUG = True

import os, pathlib, sys, threading
def note_polling_thread(*arguments):
    sys.setprofile(None)
    if threading.current_thread().name == "raftlog-runserver":
        pathlib.Path(__file__).with_name(f"{os.getpid()}.polls").touch()
threading.setprofile(note_polling_thread)
"""
PLUS = ["django-extensions==4.1", "werkzeug==3.1.3", "markupsafe"]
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


@pytest.mark.parametrize("name", ["runserver", "runserver_plus"])
def test_runserver_runs_the_calls_of_other_processes_and_reloads_their_code(tmp_path, name):
    settings = SETTINGS
    if name == "runserver_plus":
        install = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--target", tmp_path, *PLUS]
        if subprocess.run(install, check=False).returncode:
            services.missing(f"could not fetch {PLUS}")
        settings += "INSTALLED_APPS += ['django_extensions']; RUNSERVERPLUS_POLLER_RELOADER_TYPE = 'stat'"
    (tmp_path / "notes").mkdir()
    (tmp_path / "notes_settings.py").write_text(settings)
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

        def conditions():
            return [each["name"] for each in json.loads(host.manage("raft", "status", "--json"))["conditions"]]

        def has_reloaded():
            """Werkzeug misses an edit that is made before it has begun to watch."""
            if len(list(tmp_path.glob("*.polls"))) > 1:
                return True
            commands.with_suffix(".new").write_text(COMMANDS.format(text="edited"))
            commands.with_suffix(".new").replace(commands)
            return False

        command = [*host.command, name, "127.0.0.1:0"]
        with subprocess.Popen(command, env=host.environment, stdout=log, stderr=log, start_new_session=True) as server:
            try:
                run_a_call("old")
                assert not (tmp_path / f"{server.pid}.polls").exists()  # the parent never reloads its code
                wait_until(has_reloaded)
                run_a_call("edited")
                host.shell(SCHEDULE.replace("seconds=1", "hours=1"))
                assert conditions() == []
            finally:
                os.killpg(server.pid, signal.SIGKILL)
        wait_until(lambda: conditions() == ["nothing_runs_calls"])
    assert "Traceback" not in output.read_text()
