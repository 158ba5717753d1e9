"""Settings of the node that wrote the stored data directories and backups, and of those that read them."""

import json
import os

from raftlog.testing.node_settings import *  # noqa: F403
from tests.formats import machine

machine.shift_clock(int(os.environ["TEST_CLOCK_SHIFT"]))
machine.anonymize()

INSTALLED_APPS = ["raftlog", "raftlog.contrib.locks", "django.contrib.sessions", "tests.formats"]
if os.environ["TEST_POSTGRESQL"]:
    DATABASES = {"default": json.loads(os.environ["TEST_POSTGRESQL"])}
STORAGES = {
    "backups": {
        "BACKEND": "django.core.files.storage.FileSystemStorage",
        "OPTIONS": {"location": os.environ["TEST_BACKUPS"]},
    },
}
