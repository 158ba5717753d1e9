"""A process loads only the parts that it uses. Each test needs a new interpreter.

benchmarks/startup.py measures the time. Modules are counted here instead, because their number does not vary.
"""

import os
import subprocess
import sys

import pytest

from tests.architecture.source import ROOT

pytestmark = pytest.mark.slow

SETTINGS = """
INSTALLED_APPS += ["raftlog"]
MIDDLEWARE.insert(0, "raftlog.middleware.ServiceUnavailableMiddleware")
DATABASES["default"]["ENGINE"] = "raftlog.backends.sqlite3"
RAFTLOG = {"NODE_ID": "a", "MEMBERS": {name: f"ws://127.0.0.1:{port}" for port, name in enumerate("abc", 18001)}}
"""
MANAGE = """
import contextlib, sqlite3
from django.core.management import execute_from_command_line
sqlite3.connect("db.sqlite3").close()
with contextlib.suppress(SystemExit):
    execute_from_command_line(["manage.py", *{!r}.split()])
"""
WSGI = "import mysite.wsgi, mysite.urls"
CLIENT = f"{WSGI}, raftlog.backends.sqlite3.opening, raftlog.commands.decorator, raftlog.node.local_proposer"

ONLY_FOR_NODES = {
    "raftlog.apply.dispatch",
    "raftlog.node.node",
    "raftlog.raft.consensus.server_state",
    "raftlog.raft.log.segment",
    "raftlog.snapshots.file",
    *("cryptography", "prometheus_client", "rich.console", "twisted", "websockets"),
}
ONLY_FOR_QUERIES = {"raftlog.apply.transactions.applier", "raftlog.raft.transport.client"}


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """Run a program in a new project."""
    project = tmp_path_factory.mktemp("project")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("DJANGO_", "RAFTLOG_"))}
    subprocess.run([sys.executable, "-m", "django", "startproject", "mysite", project], env=environment, check=True)
    with (project / "mysite/settings.py").open("a") as settings:
        settings.write(SETTINGS)
    environment |= {"DJANGO_SETTINGS_MODULE": "mysite.settings", "PYTHONPATH": str(ROOT)}
    options = {"cwd": project, "env": environment, "capture_output": True, "text": True}
    return lambda program: subprocess.run([sys.executable, "-c", program], check=True, **options)


@pytest.mark.parametrize(
    ("program", "limit", "unused"),
    [
        pytest.param(WSGI, 175, {*ONLY_FOR_QUERIES, "raftlog.commands.function"}, id="web server"),
        pytest.param(MANAGE.format("raft --help"), 170, ONLY_FOR_QUERIES, id="raft --help"),
        pytest.param(MANAGE.format("check"), 197, ONLY_FOR_QUERIES, id="check"),
        pytest.param(CLIENT, 353, set(), id="first query and command"),
    ],
)
def test_a_process_loads_a_limited_number_of_raftlogs_modules(run, program, limit, unused):
    loaded = set(run(f"{program}\nimport sys; print(*sys.modules)").stdout.splitlines()[-1].split())
    assert loaded & (ONLY_FOR_NODES | unused) == set()
    assert [name for name in loaded if name.startswith("raftlog.contrib.beside_default")] == []
    assert limit - 30 < len([name for name in loaded if name.startswith("raftlog.")]) <= limit


def test_check_names_the_missing_libraries_that_it_does_not_load(run):
    hide = "import sys; sys.modules['websockets'] = sys.modules['OpenSSL'] = None\n"
    assert "Run `pip install pyopenssl websockets`." in run(hide + MANAGE.format("check")).stderr
