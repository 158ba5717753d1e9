"""The tutorial's settings, with the usual packages set up as their documentation says."""

import os

from mysite import monitoring
from mysite.settings import *  # noqa: F403
from mysite.settings import BASE_DIR, DATABASES, INSTALLED_APPS, MIDDLEWARE, RAFTLOG

DEBUG = "DEVELOPMENT" in os.environ
ALLOWED_HOSTS = INTERNAL_IPS = ["127.0.0.1"]
TIME_ZONE = "America/Chicago"
ROOT_URLCONF = "mysite.usual_urls"
INSTALLED_APPS += ["django_structlog", "ninja", "wallet"]
MIDDLEWARE += ["django_structlog.middlewares.RequestMiddleware"]
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = os.environ["REDIS_URL"]
DJANGO_STRUCTLOG_CELERY_ENABLED = True
STORAGES = {
    "default": {"BACKEND": "django.core.files.storage.FileSystemStorage"},
    "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"},
    "backups": {
        "BACKEND": "django.core.files.storage.FileSystemStorage",
        "OPTIONS": {"location": BASE_DIR / "backups"},
    },
}

if DEBUG:
    INSTALLED_APPS += ["debug_toolbar"]
    MIDDLEWARE.insert(1, "debug_toolbar.middleware.DebugToolbarMiddleware")
    DATABASES["replicated"]["NAME"] = BASE_DIR / "development.sqlite3"
    RAFTLOG = {"DATABASE": "replicated"}
else:
    RAFTLOG |= {"BACKUP_STORAGE": "backups", "ARCHIVE_INTERVAL": 1}

monitoring.start()
