"""A project that begins on Django's own backend, and then replicates its app `shop`. Each process is its own node."""

import contextlib
import json
import os
import subprocess
import sys
import textwrap
from functools import partial

from tests.hosts import TIMEOUT
from tests.processes.postgresql_databases import node_databases
from tests.startup import STARTUP

SETTINGS = """
SECRET_KEY = "protects nothing"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "shop"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {{"default": {default!r}}}
"""
RAFTLOG = """
INSTALLED_APPS += ["raftlog"]
DATABASES["replicated"] = {replicated!r}
DATABASE_ROUTERS = ["routers.Router"]
RAFTLOG = {{"DATABASE": "replicated", "DATA_DIR": {data_dir!r}}}
"""
ROUTER = """
from raftlog.routers import ReplicatedRouter
class Router(ReplicatedRouter):
    app_labels = {labels!r}
"""
PROLOGUE = """
import django
django.setup()
import json
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import *
from shop.models import *
"""


class Project:
    def __init__(self, directory, default, replicated, another_database):
        self.directory, self._default, self._replicated = directory, default, replicated
        self.another_database = another_database  # (vendor, name) -> the settings of a stock database
        self.write("shop/__init__.py", "")
        self.write("shop/migrations/__init__.py", "")
        self.write("project_settings.py", SETTINGS.format(default=default))
        self.environment = os.environ | {
            "DJANGO_SETTINGS_MODULE": "project_settings",
            "PYTHONPATH": os.pathsep.join([os.getcwd(), str(directory), str(STARTUP)]),
            "PYTHONDONTWRITEBYTECODE": "1",  # a file may change twice within a second
        }

    def write(self, name, text):
        (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
        (self.directory / name).write_text(textwrap.dedent(text))

    def append(self, name, text):
        self.write(name, (self.directory / name).read_text() + textwrap.dedent(text))

    def define(self, models):
        self.write("shop/models.py", "from django.db import models\n" + textwrap.dedent(models))

    def add_migration(self, name, after, operations):
        self.write(
            f"shop/migrations/{name}.py",
            "from django.db import migrations, models\nclass Migration(migrations.Migration):\n"
            f"    dependencies = [('shop', {after!r})]\n    operations = [{operations}]\n",
        )

    def add_raftlog(self, *labels):
        data_dir = str(self.directory / "raft")
        self.append("project_settings.py", RAFTLOG.format(replicated=self._replicated, data_dir=data_dir))
        self.replicate(*labels)

    def remove_raftlog(self):
        self.write("project_settings.py", SETTINGS.format(default=self._default))

    def replicate(self, *labels):
        self.write("routers.py", ROUTER.format(labels=labels))

    def manage(self, *arguments, code=0, answer=""):
        """Return what the command prints. It must exit with `code`."""
        return self._python("-m", "django", *arguments, code=code, answer=answer)

    def run(self, program, *, code=0):
        return self._python("-c", PROLOGUE + textwrap.dedent(program), code=code, answer="")

    def evaluate(self, expression, *, after=""):
        program = f"{textwrap.dedent(after)}\nprint(json.dumps({expression}, default=repr))"
        return json.loads(self.run(program).splitlines()[-1])

    def _python(self, *arguments, code, answer):
        ran = subprocess.run(
            [sys.executable, *arguments],
            cwd=self.directory,
            env=self.environment,
            input=answer,
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
        )
        assert ran.returncode == code, ran.stdout + ran.stderr
        return ran.stderr + ran.stdout


@contextlib.contextmanager
def stock_project(directory, old="sqlite", new="sqlite"):
    """`old` and `new` are the vendors of `default` and of the replicated database."""
    with (
        node_databases(nodes="abcd") if "postgresql" in (old, new) else contextlib.nullcontext(({}, "")) as (
            server,
            prefix,
        )
    ):

        def database(package, vendor, name):
            if vendor == "sqlite":
                return {"ENGINE": f"{package}.backends.sqlite3", "NAME": str(directory / f"{name}.sqlite3")}
            return server | {"ENGINE": f"{package}.backends.postgresql", "NAME": f"{prefix}_{name}"}

        stock = partial(database, "django.db")
        yield Project(directory, stock(old, "a"), database("raftlog", new, "b"), stock)
