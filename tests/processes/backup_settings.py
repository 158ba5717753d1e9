"""Settings of the nodes of test_disaster.py: the benchmark's site, with a directory for backups that all nodes
reach."""

import os

from benchmarks.site.settings import *  # noqa: F403

STORAGES = {
    "default": {"BACKEND": "django.core.files.storage.FileSystemStorage"},
    "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"},
    "backups": {
        "BACKEND": "django.core.files.storage.FileSystemStorage",
        "OPTIONS": {"location": os.environ["TEST_BACKUPS"]},
    },
}
