"""A replicated alias beside a stock `default` of the same vendor."""

import json
import os

from raftlog.testing.node_settings import *  # noqa: F403
from raftlog.testing.node_settings import DATABASES, RAFTLOG

VENDOR = os.environ["TEST_VENDOR"]
INSTALLED_APPS = [
    *(f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "messages", "sessions")),
    "raftlog",
    "raftlog.contrib.locks",
    "tests.differential.views.bank",
]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
PROCESSORS = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {"context_processors": PROCESSORS},
    }
]
ROOT_URLCONF = "tests.differential.views.bank.urls"
ALLOWED_HOSTS, STATIC_URL = ["testserver"], "static/"
CACHES = {"default": {"BACKEND": "django.core.cache.backends.db.DatabaseCache", "LOCATION": "cache"}}
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]

if VENDOR == "postgresql":
    server, prefix = json.loads(os.environ["TEST_POSTGRESQL"]) | {"OPTIONS": {}}, os.environ["TEST_POSTGRESQL_PREFIX"]
    replicated, local = server | {"NAME": f"{prefix}_a"}, server | {"NAME": f"{prefix}_b"}
else:
    replicated, local = DATABASES["default"], {"NAME": f"{DATABASES['default']['NAME']}-local"}
DATABASES = {
    "default": local | {"ENGINE": f"django.db.backends.{VENDOR}", "ATOMIC_REQUESTS": True},
    "replicated": replicated | {"ENGINE": f"raftlog.backends.{VENDOR}"},
}
DATABASE_ROUTERS = ["tests.differential.views.bank.routers.Router"]
RAFTLOG["DATABASE"] = "replicated"
