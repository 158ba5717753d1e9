"""The demo's settings, with actors and an archive that all hosts share."""

from demo_site.settings import *  # noqa: F403
from demo_site.settings import MIDDLEWARE, NODE_DIR, RAFTLOG

MIDDLEWARE = [*MIDDLEWARE, "raftlog.middleware.ActorMiddleware"]
STORAGES = {
    "default": {"BACKEND": "django.core.files.storage.FileSystemStorage"},
    "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"},
    "backups": {
        "BACKEND": "django.core.files.storage.FileSystemStorage",
        "OPTIONS": {"location": NODE_DIR.parents[1] / "backups"},
    },
}
RAFTLOG |= {"BACKUP_STORAGE": "backups", "ARCHIVE_INTERVAL": 0.2}
