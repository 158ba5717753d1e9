"""A program in a process of its own, in a project with one voter and no `raft run`: the process is the node."""

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.startup import STARTUP

SETTINGS = """
SECRET_KEY = "x"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "raftlog", *{apps!r}]
DATABASES = {{"default": {{"ENGINE": "raftlog.backends.sqlite3", "NAME": {database!r}}}}}
CACHES = {{"default": {{"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
RAFTLOG = {{"DATA_DIR": {data_dir!r}}}
"""
# Settings with which only some models are replicated.
BESIDE_DEFAULT = """
DATABASES["replicated"] = DATABASES["default"]
DATABASES["default"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
DATABASE_ROUTERS = ["raftlog.routers.ReplicatedRouter"]
RAFTLOG["DATABASE"] = "replicated"
"""


def run_alone(
    directory: Path, program: str, *, apps: Sequence[str], settings: str = ""
) -> subprocess.CompletedProcess[str]:
    """Run `program` in the project in `directory`, which stays for the next run. `settings` is added to its
    settings."""
    own = SETTINGS.format(apps=list(apps), database=str(directory / "db.sqlite3"), data_dir=str(directory / "raft"))
    (directory / "lone_settings.py").write_text(own + settings)
    environment = os.environ | {
        "DJANGO_SETTINGS_MODULE": "lone_settings",
        "PYTHONPATH": os.pathsep.join([os.getcwd(), str(directory), str(STARTUP)]),
        "DATABASE": str(directory / "db.sqlite3"),
    }
    # Python warns of forks in a process that has threads.
    run = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program]
    return subprocess.run(run, env=environment, capture_output=True, text=True, timeout=60, check=False)
