"""`raft playground` runs a copy of an unchanged project on several nodes, and touches nothing that is real."""

import os
import re
import select
import signal
import socket
import subprocess
import sys
import urllib.request
from contextlib import contextmanager
from pathlib import Path

import pytest

from raftlog.testing.processes import is_free
from tests.hosts import TIMEOUT
from tests.processes.playground import Playground, consecutive_ports
from tests.startup import STARTUP
from tests.waiting import wait_until

pytestmark = pytest.mark.processes

ENVIRONMENT = {"PATH": "/usr/bin:/bin", "PYTHONPATH": f"{Path(__file__).parents[2]}{os.pathsep}{STARTUP}"}
HEALTHY = r"leads in term \d+\. 3 of 3 up"
DEVELOPMENT = """
INSTALLED_APPS += ["raftlog"]
DATABASES["default"]["ENGINE"] = "raftlog.backends.sqlite3"
SILENCED_SYSTEM_CHECKS = ["raftlog.W002"]
"""
# Every address is that of one listening socket.
PRODUCTION = """
import os
DEBUG, ALLOWED_HOSTS, SECURE_SSL_REDIRECT, SESSION_COOKIE_SECURE = False, ["shop.example"], True, True
SECRET_KEY = "the key of production, which is long enough"
RAFTLOG = {{"NODE_ID": "one", "MEMBERS": {{"one": "ws://127.0.0.1:1", "two": "ws://127.0.0.1:{port}"}}}}
os.environ["RAFTLOG_MEMBERS"] = "one=ws://127.0.0.1:1,three=ws://127.0.0.1:{port}"  # as from a .env file
if "MAILERS" in globals():
    MAILERS = {{"default": {{"BACKEND": SMTP, "OPTIONS": {{"host": "127.0.0.1", "port": {port}}}}}}}
else:
    EMAIL_BACKEND, EMAIL_HOST, EMAIL_PORT = SMTP, "127.0.0.1", {port}
"""
BACKUPS = """
RAFTLOG |= {{"BACKUP_STORAGE": "backups", "BACKUP_INTERVAL": 3600}}
STORAGES = {{
    "default": {{"BACKEND": "django.core.files.storage.FileSystemStorage"}},
    "staticfiles": {{"BACKEND": "mysite.urls.RemoteStorage", "OPTIONS": {{"port": {port}}}}},
    "backups": {{"BACKEND": "mysite.urls.RemoteStorage", "OPTIONS": {{"port": {port}}}}},
}}
"""
URLS = """
import socket
from django.contrib.auth.models import Group
from django.core.files.storage import Storage
from django.core.mail import send_mail
from django.http import HttpResponse

class RemoteStorage(Storage):
    def __init__(self, port):
        socket.create_connection(("127.0.0.1", port))

def add(request, name):
    Group.objects.create(name=name)
    send_mail(f"About {name}", "", "shop@example.com", ["ada@example.com"])
    return HttpResponse(" ".join(Group.objects.order_by("pk").values_list("name", flat=True)))

urlpatterns += [path("add/<name>/", add)]
"""
BESIDE_DEFAULT = """
import os
DATABASES["replicated"] = DATABASES["default"] | {"NAME": BASE_DIR / "replicated.sqlite3"}
DATABASES["default"]["ENGINE"] = "django.db.backends.sqlite3"
DATABASES["replica"] = dict(DATABASES["default"])
DATABASE_ROUTERS = ["raftlog.routers.ReplicatedRouter"]
RAFTLOG = {"DATABASE": "replicated"}
os.environ.update(DJANGO_SETTINGS_MODULE="mysite.settings", RAFTLOG_NODE_ID="one")  # as from a .env file
"""
READ_REPLICA = """
from django.contrib.auth.models import Group
print(Group.objects.using("replica").get())
"""
START_CHILD = """
import subprocess, sys
subprocess.run([sys.executable, "manage.py", "diffsettings"])
"""
LOG_IN = """
from django.contrib.auth.models import User
from django.test import Client
client = Client()
client.force_login(User.objects.create_superuser("ada"))
print(client.session.session_key)
"""


class Project:
    def __init__(self, directory):
        self.directory, self.port = directory, consecutive_ports(4)
        self.run(sys.executable, "-m", "django", "startproject", "mysite", ".")
        self.append("settings", DEVELOPMENT)
        self.append("urls", URLS)

    def append(self, module, text):
        with (self.directory / f"mysite/{module}.py").open("a") as file:
            file.write(text)

    def run(self, *command):
        options = {"cwd": self.directory, "env": ENVIRONMENT, "text": True, "timeout": TIMEOUT}
        return subprocess.check_output(command, **options).strip()

    def manage(self, *arguments):
        return self.run(sys.executable, "manage.py", *arguments)

    def playground(self, *options):
        command = [sys.executable, "manage.py", "raft", "playground", f"--port={self.port}", *options]
        return Playground(command, self.directory, ENVIRONMENT)

    def get(self, node_id, path, session=""):
        url = f"http://127.0.0.1:{self.port + 'abcd'.index(node_id)}{path}"
        request = urllib.request.Request(url, headers={"Cookie": f"sessionid={session}"})
        with urllib.request.urlopen(request, timeout=TIMEOUT) as response:
            return response.read().decode()

    def files(self):
        paths = [path for path in self.directory.rglob("*") if "__pycache__" not in path.parts]
        return {path: path.is_file() and path.read_bytes() for path in paths}

    def has_no_nodes(self):
        return all(map(is_free, range(self.port, self.port + 4)))


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


@contextmanager
def decoy():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener.getsockname()[1]
        assert select.select([listener], [], [], 0)[0] == [], "something has connected to a real service"


@pytest.mark.parts
def test_with_the_settings_of_production_a_leader_is_replaced_and_nothing_real_is_touched(project):
    project.manage("migrate")
    project.manage("shell", "-c", "from django.contrib.auth.models import Group; Group.objects.create(name='old')")
    with decoy() as port:
        smtp = "SMTP = 'django.core.mail.backends.smtp.EmailBackend'"
        project.append("settings", smtp + (PRODUCTION + BACKUPS).format(port=port))
        before = project.files()
        with project.playground() as playground:
            playground.expect(HEALTHY)
            assert project.get("b", "/add/new/") == "old new"
            playground.expect(r"b \| Subject: About new")
            session = project.run("raft-playground/c", "shell", "--verbosity=0", "-c", LOG_IN)
            project.run("raft-playground/a", "raft", "backup", "--storage=backups")
            assert any((project.directory / "raft-playground/backups").iterdir())

            playground.type("kill a")
            playground.expect(r"[bc] leads in term \d+\. 2 of 3 up")
            for shown in (project.get("b", "/admin/raftlog/cluster/", session), playground.output):
                assert not re.search(r"manage\.py \w", shown)
            assert "raft-playground/a raft run" in project.get("c", "/admin/raftlog/cluster/", session)

            playground.type("start d")
            playground.expect("d is waiting to be added")
            playground.type(f"raft replace a d ws://127.0.0.1:{project.port + 3}")
            playground.expect("Type 'yes' to continue")
            playground.type("yes")
            playground.expect(HEALTHY)
            assert project.get("d", "/add/last/") == "old new last"
            assert playground.end() == 0
    assert project.files() == before
    assert project.has_no_nodes()


@pytest.mark.long("clusters")
def test_beside_default_aliases_child_processes_and_hints_all_reach_the_copies(project):
    project.append("settings", BESIDE_DEFAULT)
    project.manage("migrate")
    before = project.files()
    with project.playground("--nodes=1") as playground:
        playground.expect("1 of 1 up")
        project.get("a", "/add/new/")
        shell = ("raft-playground/a", "shell", "--verbosity=0", "-c")
        assert project.run(*shell, READ_REPLICA) == "new"
        assert "raft-playground/data/default.sqlite3" in project.run(*shell, START_CHILD)
        assert "raft-playground/a raft status --json" in project.run("raft-playground/a", "raft", "status", "--help")
        assert playground.end() == 0
    assert project.files() == before


@pytest.mark.long("clusters")
def test_nothing_remains_of_a_killed_playground_and_no_second_one_starts_beside_a_first(project):
    with project.playground("--nodes=1") as first:
        first.expect(r"has \d+ unapplied migration.*`raft-playground/a migrate`")
        with project.playground() as second:
            second.expect("A playground is already running")
        first.type("on a migrate")
        first.expect("Applying sessions")
        first.end(signal.SIGKILL)
    wait_until(project.has_no_nodes)
    with project.playground("--nodes=1") as again:
        again.expect("unapplied migration")
        again.end(signal.SIGHUP)
    assert project.has_no_nodes()
    assert sorted(path.name for path in project.directory.iterdir()) == ["manage.py", "mysite"]


@pytest.mark.long("clusters")
@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("import socket; BUSY = socket.create_server(('127.0.0.1', {port} + 1))", r"Port \d+ is not available for b"),
        ("DATABASES['default']['ENGINE'] = 'raftlog.backends.postgresql'", "only copy SQLite.*postgresql.md"),
        (
            "CACHES = {{'default': {{'BACKEND': 'django.core.cache.backends.redis.RedisCache'}}}}",
            r"use the real CACHES\['default'\].* Type 'yes'",
        ),
        ("MEDIA_ROOT = BASE_DIR / 'media'", r"use the real files in \S+/media .* Type 'yes'"),
    ],
    ids=["busy port", "PostgreSQL", "shared cache", "uploads"],
)
def test_no_node_starts_after_a_refusal(project, settings, message):
    project.append("settings", settings.format(port=project.port))
    with project.playground() as playground:
        if playground.expect(message)[0].endswith("'yes'"):
            assert project.has_no_nodes()
            playground.type("no")
        assert playground.process.wait(TIMEOUT) == 1
    assert sorted(path.name for path in project.directory.iterdir()) == ["manage.py", "mysite"]


@pytest.mark.long("clusters")
def test_a_project_that_insists_on_its_own_settings_is_refused(project):
    project.manage("migrate")
    script = project.directory / "manage.py"
    script.write_text(script.read_text().replace("os.environ.setdefault", "os.environ.__setitem__"))
    before = project.files()
    with project.playground() as playground:
        playground.expect(r"ignores DJANGO_SETTINGS_MODULE.* in manage\.py\.")
        assert playground.process.wait(TIMEOUT) == 1
    assert project.files() == before
