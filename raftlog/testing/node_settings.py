"""Django settings for a standalone node process, which `ProcessCluster` uses by default.

`ProcessCluster` sets two environment variables for each node. RAFTLOG_OPTIONS is the RAFTLOG setting as a JSON object,
and RAFTLOG_SQLITE_FILE is the path of the SQLite file.
"""

import json
import os

SECRET_KEY = "protects nothing: the keys of the nodes come in RAFTLOG_OPTIONS"
RAFTLOG = json.loads(os.environ.get("RAFTLOG_OPTIONS", "{}"))
INSTALLED_APPS = ["raftlog", "django.contrib.sessions"]  # sessions provide a table to write to
DATABASES = {
    "default": {"ENGINE": "raftlog.backends.sqlite3", "NAME": os.environ.get("RAFTLOG_SQLITE_FILE", "node.sqlite3")}
}
CACHES = {"default": {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}}
USE_TZ = True
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "formatters": {"plain": {"format": "%(asctime)s %(levelname)s %(name)s: %(message)s"}},
    "handlers": {"console": {"class": "logging.StreamHandler", "formatter": "plain"}},
    "loggers": {"raftlog": {"handlers": ["console"], "level": "INFO"}},
}
