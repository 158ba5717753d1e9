"""A project with the app `shop`, whose replicated database is beside `default`. Each may be on either engine."""

from tests.lone_process import run_alone

SETTINGS = """
name = DATABASES["default"]["NAME"]
DATABASES = {{
    "default": {default!r} or {{"ENGINE": "django.db.backends.sqlite3", "NAME": name + "-default"}},
    "replicated": {replicated!r} or DATABASES["default"],
}}
DATABASE_ROUTERS = ["raftlog.routers.ReplicatedRouter"]
RAFTLOG["DATABASE"] = "replicated"
"""
ADMIN_SETTINGS = """
INSTALLED_APPS += ["django.contrib.admin", "django.contrib.sessions", "django.contrib.messages"]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
processors = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
engine = "django.template.backends.django.DjangoTemplates"
TEMPLATES = [{"BACKEND": engine, "APP_DIRS": True, "OPTIONS": {"context_processors": processors}}]
ROOT_URLCONF, STATIC_URL, ALLOWED_HOSTS = "shop.urls", "/static/", ["*"]
"""
PRELUDE = """
import importlib, django, pytest
django.setup()
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import NotSupportedError, connections, transaction
from shop.models import *

def manage(*words):
    call_command(*words, verbosity=0)
    importlib.invalidate_caches()
"""
IMPORTS = """
from django.conf import settings
from django.db import models
from raftlog.models import ReplicatedModel

LOOSE = {"on_delete": models.DO_NOTHING, "db_constraint": False}
"""


class Project:
    def __init__(self, directory, default=None, replicated=None):
        """A database without settings is SQLite."""
        self.directory = directory
        self.settings = SETTINGS.format(default=default, replicated=replicated)

    def write(self, name, text):
        path = self.directory / "shop" / f"{name}.py"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.with_name("__init__.py").touch()
        path.write_text(text)

    def run(self, models, program, settings=""):
        self.write("models", IMPORTS + models)
        done = run_alone(self.directory, PRELUDE + program, apps=["shop"], settings=self.settings + settings)
        assert done.returncode == 0, done.stderr
