"""On Windows a project loads and uses its stock database, and everything else fails with a sentence that names WSL."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from raftlog.conf.platforms import USE_WSL
from raftlog.testing.processes import free_ports

HERE = Path(__file__).parent
IMITATE = f"import runpy; runpy.run_path({str(HERE / 'imitation.py')!r})['imitate_windows']()\n"
MANAGE = "from django.core.management import execute_from_command_line; execute_from_command_line()"
VISIT_RUNSERVER = """
import threading, time, urllib.request
from django.core.management import call_command
arguments = ["runserver", "127.0.0.1:{port}", "--noreload"]
server = threading.Thread(target=call_command, args=arguments, daemon=True)
server.start()
opener = urllib.request.build_opener(urllib.request.ProxyHandler(dict()))
while server.is_alive():
    try:
        print(opener.open("http://127.0.0.1:{port}/admin/login/").read())
        break
    except urllib.error.URLError as error:
        assert isinstance(error.reason, ConnectionError), error
        time.sleep(0.1)
"""


@pytest.fixture
def manage(tmp_path):
    """A function that runs a management command in a copy of the project, and returns its output."""
    shutil.copytree(HERE / "project", tmp_path, dirs_exist_ok=True)
    environment = os.environ | {"DJANGO_SETTINGS_MODULE": "settings"}
    command = [sys.executable, "-c", IMITATE + MANAGE]

    def run(*arguments, status=0):
        ended = subprocess.run(
            [*command, *arguments], cwd=tmp_path, env=environment, input="", capture_output=True, text=True
        )
        output = ended.stdout + ended.stderr
        assert ended.returncode == status, output
        assert [*tmp_path.glob("raft*"), *tmp_path.glob("replicated*")] == []
        return output

    return run


@pytest.mark.parts
def test_the_api_can_be_imported_and_each_use_of_the_cluster_names_wsl(manage, tmp_path):
    lines = manage("shell", "-v0", "-c", "import use_api").splitlines()
    assert lines
    assert [line for line in lines if not line.endswith(USE_WSL)] == []
    assert (tmp_path / "shop/migrations/0001_initial.py").exists()


@pytest.mark.parts
def test_a_projects_tests_of_its_default_database_pass(manage):
    assert "Ran 1 test" in manage("test")


@pytest.mark.long("integration")
def test_the_default_database_is_migrated_and_served(manage):
    assert "no issues" in manage("check")
    assert "Applying auth.0001_initial... OK" in manage("migrate")
    output = manage("shell", "-v0", "-c", VISIT_RUNSERVER.format(port=free_ports(1)[0]))
    assert "Django administration" in output
    assert "Traceback" not in output


@pytest.mark.long("integration")
@pytest.mark.parametrize("command", ["raft", "raft run", "migrate --database=replicated"])
def test_a_management_command_fails_with_one_sentence(manage, command):
    [line] = manage(*command.split(), status=1).splitlines()
    assert line.endswith(USE_WSL)
