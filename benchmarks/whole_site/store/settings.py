"""The settings of one host. System.environment() provides the parts that differ."""

import json
import os

_GIVEN = json.loads(os.environ["STORE_SETTINGS"])

SECRET_KEY = "a key for this benchmark only, long enough to be one"
ALLOWED_HOSTS = ["*"]
USE_TZ = True
ROOT_URLCONF = "benchmarks.whole_site.store.views"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = [
    "django.contrib.contenttypes",
    "django.contrib.auth",
    "django.contrib.sessions",
    "benchmarks.whole_site.store",
]
MIGRATION_MODULES = {"contenttypes": None, "auth": None, "sessions": None}
MIDDLEWARE = [
    *_GIVEN["middleware"],
    "benchmarks.whole_site.store.middleware.CountingMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]
DATABASES = {"default": {**_GIVEN["database"], "ATOMIC_REQUESTS": True, "CONN_MAX_AGE": None}}
if _GIVEN["raftlog"]:
    INSTALLED_APPS.append("raftlog")
    RAFTLOG = _GIVEN["raftlog"]
