"""Production settings. The node's ID and the members come from RAFTLOG_* variables, and the keys from a file.

A host with PostgreSQL also sets PGPORT and PGPASSWORD.
"""

import os
from pathlib import Path

BASE_DIR = Path(__file__).resolve().parent.parent

SECRET_KEY, *SECRET_KEY_FALLBACKS = (BASE_DIR / "secret-keys").read_text().split()
DEBUG = False
ALLOWED_HOSTS = ["shop.example"]
SECURE_SSL_REDIRECT = SESSION_COOKIE_SECURE = CSRF_COOKIE_SECURE = True

INSTALLED_APPS = ["django.contrib.sessions", "django.contrib.staticfiles", "raftlog", "shop"]
MIDDLEWARE = [
    "raftlog.middleware.ServiceUnavailableMiddleware",
    "django.middleware.security.SecurityMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
]
ROOT_URLCONF = "shop.views"
DATABASES = {"default": {"ENGINE": "raftlog.backends.sqlite3", "NAME": BASE_DIR / "db.sqlite3"}}
if "PGPORT" in os.environ:
    DATABASES["default"] = {
        "ENGINE": "raftlog.backends.postgresql",
        "HOST": "127.0.0.1",
        "NAME": "shop",
        "USER": "shop",
        "OPTIONS": {"sslmode": "require"},
    }
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"

STATIC_URL, STATIC_ROOT = "static/", BASE_DIR / "static"
MEDIA_URL, MEDIA_ROOT = "media/", BASE_DIR / "media"  # a link to the directory that all hosts share
SILENCED_SYSTEM_CHECKS = ["raftlog.W001"]
STORAGES = {
    "default": {"BACKEND": "django.core.files.storage.FileSystemStorage"},
    "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"},
}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "formatters": {"timed": {"format": "%(asctime)s %(levelname)s %(name)s: %(message)s"}},
    "handlers": {"console": {"class": "logging.StreamHandler", "formatter": "timed"}},
    "root": {"handlers": ["console"], "level": "INFO"},
}
