"""The settings of every process on a host. All of them write their log to the host's node.log."""

import json
import os
from pathlib import Path

SQLITE_FILE = Path(os.environ["RAFTLOG_SQLITE_FILE"])
HOST_DIRECTORY = SQLITE_FILE.parent

SECRET_KEY = "unused, because RAFTLOG_OPTIONS has the cluster's keys"
RAFTLOG = json.loads(os.environ["RAFTLOG_OPTIONS"])
INSTALLED_APPS = ["raftlog", "raftlog.contrib.locks", "tests.upgrade.project"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
if "TEST_POSTGRESQL" in os.environ:
    DATABASES = {"default": json.loads(os.environ["TEST_POSTGRESQL"])}
else:
    DATABASES = {"default": {"ENGINE": "raftlog.backends.sqlite3", "NAME": SQLITE_FILE}}
CACHES = {"default": {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}}
STORAGES = {
    "default": {"BACKEND": "django.core.files.storage.FileSystemStorage"},
    "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"},
    "backups": {
        "BACKEND": "django.core.files.storage.FileSystemStorage",
        "OPTIONS": {"location": HOST_DIRECTORY.parent / "backups"},
    },
}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "formatters": {
        "with_event": {
            "()": "logging.Formatter",
            "fmt": "%(asctime)s %(levelname)s [%(raftlog_event)s] %(message)s",
            "defaults": {"raftlog_event": ""},
        }
    },
    "handlers": {
        "file": {"class": "logging.FileHandler", "filename": HOST_DIRECTORY / "node.log", "formatter": "with_event"}
    },
    "root": {"handlers": ["file"], "level": "INFO"},
}
