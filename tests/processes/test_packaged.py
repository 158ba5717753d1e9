"""An application with a backend of its own, whose settings are wrapped instead of edited."""

import os
import socket
import stat
import subprocess
import sys

import pytest

from tests.hosts import HostCluster
from tests.processes.postgresql_databases import node_databases
from tests.waiting import wait_until

pytestmark = pytest.mark.long("scenarios")

SETTINGS = """
SECRET_KEY = "protects nothing"
INSTALLED_APPS = ("django.contrib.contenttypes",)
ROOT_URLCONF = "app_urls"
MEDIA_ROOT = __file__.removesuffix("app.py") + "media"
SILENCED_SYSTEM_CHECKS = ["models.W042"]
ALLOWED_HOSTS = ["*"]
DATABASES = {{"default": {database!r} | {{"ENGINE": "own", "OPTIONS": {{"own_option": 1}}}}}}
"""
BACKEND = """
from django.db.backends.{vendor} import base, operations
from {package}.backends.{vendor}.base import DatabaseWrapper as Base

seen = []

class Cursor(getattr(base, "SQLiteCursorWrapper", None) or base.Cursor):
    def execute(self, query, params=None, **options):
        seen.append(query)
        return super().execute(query, params, **options)

class Operations(operations.DatabaseOperations):
    is_own = True

class DatabaseWrapper(Base):
    ops_class = Operations

    def get_connection_params(self):
        params = super().get_connection_params()
        del params["own_option"]
        return params if self.vendor == "sqlite" else params | {{"cursor_factory": Cursor}}

    def create_cursor(self, name=None):
        return self.connection.cursor(factory=Cursor) if self.vendor == "sqlite" else super().create_cursor(name)
"""
WRITE = """
from django.conf import settings
from django.contrib.contenttypes.models import ContentType
from django.db import connection
from own.base import seen
ContentType.objects.create(app_label="new", model="row")
ContentType.objects.filter(app_label="new").update(model="changed")
assert any(str(query).startswith('UPDATE "django_content_type"') for query in seen), seen
assert connection.ops.is_own
assert connection.ops.compiler_module.startswith("raftlog." if connection.vendor == "sqlite" else "django.")
assert settings.STORAGES["default"]["BACKEND"] == "django.core.files.storage.FileSystemStorage"
assert settings.SILENCED_SYSTEM_CHECKS == ["models.W042", "raftlog.W001", "raftlog.W002"]
assert settings.MIDDLEWARE == ["raftlog.middleware.ServiceUnavailableMiddleware"]
"""


@pytest.fixture
def database(request, tmp_path):
    if request.param == "sqlite3":
        yield request.param, {"NAME": str(tmp_path / "data" / "db.sqlite3")}
    else:
        with node_databases() as (server, prefix):
            yield request.param, server | {"NAME": f"{prefix}_a"}


@pytest.mark.parametrize(
    ("database", "package"),
    [("sqlite3", "django.db"), ("sqlite3", "raftlog"), ("postgresql", "django.db")],
    indirect=["database"],
)
def test_existing_data_is_adopted_and_writes_pass_through_both_backends(tmp_path, database, package):
    def manage(*arguments, **variables):
        command = [sys.executable, "-m", "django", *arguments]
        environment = os.environ | {"DJANGO_SETTINGS_MODULE": "raftlog.settings", "RAFTLOG_WRAPPED_SETTINGS": "app"}
        environment["RAFTLOG_SILENCED_SYSTEM_CHECKS"] = "raftlog.W001, raftlog.W002"
        done = subprocess.run(
            command, cwd=tmp_path, env=environment | variables, capture_output=True, text=True, check=False, umask=0o22
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    vendor, options = database
    for name in ("own", "data"):
        (tmp_path / name).mkdir(mode=0o755)
    (tmp_path / "app.py").write_text(SETTINGS.format(database=options))
    (tmp_path / "app_urls.py").write_text("urlpatterns = []")
    (tmp_path / "own/base.py").write_text(BACKEND.format(vendor=vendor, package="django.db"))
    manage("migrate", DJANGO_SETTINGS_MODULE="app")
    (tmp_path / "own/base.py").write_text(BACKEND.format(vendor=vendor, package=package))
    (tmp_path / "data/assets").mkdir()
    for printed in (manage("raft", "init", "--adopt", "--noinput"), manage("raft", "check-host", "--json")):
        assert "the cache 'default'" in printed
        assert ("assets/" in printed) == (vendor == "sqlite3")
    manage("shell", "-c", WRITE)
    entries = manage("raft", "log", "--json").splitlines()
    assert sum("django_content_type" in entry for entry in entries) >= 2
    if vendor == "sqlite3":
        assert (tmp_path / "data/raft").is_dir()
        assert stat.S_IMODE(os.stat(options["NAME"]).st_mode) == 0o640
    else:
        manage("raft", "backup", "backup.raftlog")


def test_a_node_exits_on_sigterm_although_a_view_never_returns(tmp_path):
    """As when the view waits for a PostgreSQL server that has gone without closing its connections."""
    (tmp_path / "stuck.py").write_text(
        "import pathlib, threading, raftlog.node.run\n"
        "raftlog.node.run.EXIT_TIMEOUT = 2\n"
        "from django.urls import path\n"
        "def view(request):\n"
        "    pathlib.Path(__file__).with_name('entered').touch()\n"
        "    threading.Event().wait()\n"
        "urlpatterns = [path('', view)]\n"
    )
    (tmp_path / "stuck_settings.py").write_text(
        "from raftlog.testing.node_settings import *\nROOT_URLCONF = 'stuck'\nALLOWED_HOSTS = ['*']\n"
    )
    with HostCluster(1, tmp_path, settings_module="stuck_settings") as cluster:
        node = cluster["a"]
        node.environment["PYTHONPATH"] += f"{os.pathsep}{tmp_path}"
        cluster.start()
        cluster.wait_for_leader(60)
        with socket.create_connection(node.settings.bind) as connection:
            connection.sendall(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            wait_until((tmp_path / "entered").exists, "the view runs")
            assert node.stop(60) == 0
        assert "without waiting for the remaining threads" in node.log_file.read_text()


@pytest.mark.parametrize("options", ["", "merge_enabled=True"])
def test_settings_that_dynaconf_takes_over_are_wrapped_too(tmp_path, options):
    (tmp_path / "app.py").write_text(
        "SECRET_KEY, INSTALLED_APPS = 'protects nothing', ['django.contrib.contenttypes']\n"
        "MIDDLEWARE = ['django.middleware.common.CommonMiddleware']\n"
        "DATABASES = {'default': {'ENGINE': 'django.db.backends.sqlite3', 'NAME': 'db.sqlite3'}}\n"
        f"import dynaconf\nsettings = dynaconf.DjangoDynaconf(__name__, {options})\n"
    )
    show = (
        "from django.conf import settings; from django.db import connections\n"
        "print(type(connections['default']).__module__, *settings.INSTALLED_APPS, *settings.MIDDLEWARE)"
    )
    environment = os.environ | {"DJANGO_SETTINGS_MODULE": "raftlog.settings", "RAFTLOG_WRAPPED_SETTINGS": "app"}
    command = [sys.executable, "-m", "django", "shell", "-v0", "-c", show]
    assert subprocess.check_output(command, cwd=tmp_path, env=environment, text=True).split() == [
        *("raftlog.backends.sqlite3.base", "django.contrib.contenttypes", "raftlog", "raftlog.contrib.locks"),
        *("raftlog.middleware.ServiceUnavailableMiddleware", "django.middleware.common.CommonMiddleware"),
    ]
