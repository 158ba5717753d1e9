"""The settings of one host, in the setup that the environment variable SETUP names (factors.py)."""

import json
import os
from pathlib import Path

from raftlog.testing.node_settings import *  # noqa: F403
from raftlog.testing.node_settings import RAFTLOG

SETUP = os.environ["SETUP"].split("-")
SHARED_DIR = Path(os.environ["RAFTLOG_SQLITE_FILE"]).parents[1]

INSTALLED_APPS = [
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.messages",
    "django.contrib.sessions",
    "raftlog",
    "raftlog.contrib.locks",
    "tests.setups.shop",
]
MIDDLEWARE = [
    "raftlog.middleware.RetryConflictsMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "raftlog.middleware.ActorMiddleware",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
            ]
        },
    }
]
ROOT_URLCONF = "tests.setups.shop.urls"
STATIC_URL = "/static/"
ALLOWED_HOSTS = ["testserver"]
TIME_ZONE = "UTC"

if "postgresql" in SETUP:
    server, prefix = json.loads(os.environ["TEST_POSTGRESQL"]), os.environ["TEST_POSTGRESQL_PREFIX"]
    stock = server | {"NAME": f"{prefix}_stock", "OPTIONS": {}}
    replicated = stock | {"ENGINE": "raftlog.backends.postgresql", "NAME": f"{prefix}_{RAFTLOG['NODE_ID']}"}
else:
    stock = {"ENGINE": "django.db.backends.sqlite3", "NAME": SHARED_DIR / "stock.sqlite3"}
    replicated = {"ENGINE": "raftlog.backends.sqlite3", "NAME": os.environ["RAFTLOG_SQLITE_FILE"]}

if "stock" in SETUP:
    DATABASES = {"default": stock, "replicated": replicated}
    DATABASE_ROUTERS = ["raftlog.routers.ReplicatedRouter"]
    RAFTLOG["DATABASE"] = "replicated"
else:
    DATABASES = {"default": replicated}

for database in DATABASES.values():
    database["ATOMIC_REQUESTS"] = "atomic" in SETUP

if "localized" in SETUP:
    USE_TZ = False
    TIME_ZONE = "Asia/Kolkata"  # far from UTC, and without the ambiguous hour of daylight saving time
    LANGUAGE_CODE = "de"
    USE_THOUSAND_SEPARATOR = True

if "cachalot" in SETUP:
    INSTALLED_APPS.append("cachalot")
    CACHALOT_DATABASES = list(DATABASES)
    CACHES = {
        "default": {
            "BACKEND": "django.core.cache.backends.filebased.FileBasedCache",
            "LOCATION": os.environ.get("CACHE_DIR", SHARED_DIR / "cache"),
            "OPTIONS": {"MAX_ENTRIES": 100_000},
        }
    }
