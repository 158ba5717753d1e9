"""Settings of the nodes of test_files.py: the shelf, with replicated files and a directory for backups."""

import json
import os
from pathlib import Path

from tests.processes.shelf_settings import *  # noqa: F403
from tests.processes.shelf_settings import DATABASES

_NODE = Path(DATABASES["default"]["NAME"]).parent
MEDIA_ROOT = os.environ.get("TEST_MEDIA_ROOT", _NODE / "media")
STORAGES = {
    "default": {"BACKEND": "raftlog.files.ReplicatedStorage"},
    "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"},
    "backups": {
        "BACKEND": "django.core.files.storage.FileSystemStorage",
        "OPTIONS": {"location": _NODE.parent / "backups"},
    },
}
if server := os.environ.get("TEST_POSTGRESQL"):
    _NAME = f"{os.environ['TEST_POSTGRESQL_PREFIX']}_{_NODE.name}"
    DATABASES["default"] = {**json.loads(server), "ENGINE": "raftlog.backends.postgresql", "NAME": _NAME, "OPTIONS": {}}
if os.environ.get("TEST_STOCK"):
    DATABASES["default"]["ENGINE"] = "django.db.backends.sqlite3"
