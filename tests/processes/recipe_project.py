"""A project on three hosts, whose settings and modules are code blocks of the documentation."""

import contextlib
import json
import os
import shlex
import subprocess
import sys

import pytest

from tests.hosts import HostCluster
from tests.processes.postgresql_hosts import PostgresqlCluster
from tests.recipes import recipe

ROUTING = "docs/howto/routing.md"
ROUTER = recipe(ROUTING, "router") + recipe(ROUTING, "router-packages")
MOVING = "docs/howto/moving.md"
# The engine, and whether the whole database is replicated, as in README, or an alias beside a stock `default`.
SETUPS = [
    pytest.param((engine, alias), id=f"{engine}-{alias}")
    for engine in ("sqlite", "postgresql")
    for alias in ("default", "replicated")
]

# What `startproject` would have written. Each host has its own BASE_DIR.
BEFORE = """
import json, os
from pathlib import Path
BASE_DIR = Path(os.environ["RAFTLOG_SQLITE_FILE"]).parent
SECRET_KEY = "protects nothing: the keys of the nodes come in RAFTLOG_OPTIONS"
ALLOWED_HOSTS = ["127.0.0.1"]
INSTALLED_APPS = ["django.contrib.contenttypes", "shop"]
MIDDLEWARE = []
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / "db.sqlite3"}}
CACHES = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
"""
AFTER = """
RAFTLOG |= json.loads(os.environ["RAFTLOG_OPTIONS"])
if "TEST_POSTGRESQL" in os.environ:
    DATABASES[RAFTLOG.get("DATABASE", "default")] = json.loads(os.environ["TEST_POSTGRESQL"])
"""
MANAGE = f"""#!{sys.executable}
import sys
from django.core.management import execute_from_command_line
execute_from_command_line(sys.argv)
"""
MODELS = """
from django.db import models
from raftlog.models import ReplicatedModel
"""


@contextlib.contextmanager
def recipe_project(directory, setup, *, settings, models, files):
    """Write the project and its migrations, and yield its cluster, whose nodes have not been started."""
    engine, alias = setup
    blocks = [BEFORE, recipe("README.md", "settings", marker="example")]
    if alias != "default":
        blocks += [recipe(ROUTING, "settings"), recipe(ROUTING, "router-settings")]
    project = directory / "project"
    own = {
        "manage.py": MANAGE,
        "mysite/settings.py": "\n".join([*blocks, settings, AFTER]),
        "mysite/routers.py": ROUTER,
        "shop/__init__.py": "",
        "shop/migrations/__init__.py": "",
        "shop/models.py": MODELS + models,
    }
    for name, text in (own | files).items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)
    (project / "manage.py").chmod(0o755)
    cluster_class = PostgresqlCluster if engine == "postgresql" else HostCluster
    with cluster_class(3, directory, settings_module="mysite.settings") as cluster:
        cluster.project, cluster.alias = project, alias
        for host in cluster:
            host.directory.mkdir(exist_ok=True)
            host.environment["PYTHONPATH"] += f"{os.pathsep}{project}"
            paths = [str(project), os.path.dirname(sys.executable), host.environment["PATH"]]
            host.environment["PATH"] = os.pathsep.join(paths)
            if alias != "default":
                host.database = host.directory / f"{alias}.sqlite3"
        cluster["a"].manage("makemigrations", "shop")
        yield cluster


def begin(cluster):
    """Start the nodes, and migrate both databases if there are two."""
    cluster.begin(f"--database={cluster.alias}")
    if cluster.alias != "default":
        for host in cluster:
            host.manage("migrate", "--database=default")


def arguments(line):
    """Return the arguments of a documented line that runs `manage.py`."""
    words = shlex.split(line)
    return words[words.index("manage.py") + 1 :]


def evaluate(host, imports, expression):
    """Return the value of an expression in the host's shell, by way of JSON."""
    return json.loads(host.shell(f"import json\n{imports}\nprint(json.dumps({expression}))").splitlines()[-1])


@contextlib.contextmanager
def in_background(cluster, host, script):
    """Run a shell script in the project's directory. Its output is appended to the host's background.log."""
    with (host.directory / "background.log").open("ab") as log:
        process = subprocess.Popen(
            ["sh", "-ec", script], cwd=cluster.project, env=host.environment, stdout=log, stderr=log, process_group=0
        )
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, 9)
        process.wait()
