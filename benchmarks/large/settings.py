"""The settings of one host: Django's contrib apps, and the app that LARGE_APP names, if any."""

import os

from benchmarks.commands.shop.settings import *  # noqa: F403
from benchmarks.commands.shop.settings import DATABASES, INSTALLED_APPS

INSTALLED_APPS = [
    "django.contrib.admin.apps.SimpleAdminConfig",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    *os.environ.get("LARGE_APP", "").split(),
    *(["raftlog"] if "raftlog" in INSTALLED_APPS else []),
]
SILENCED_SYSTEM_CHECKS = [f"admin.E{number}" for number in range(402, 412)]  # no page is served

# Writers wait instead of failing, so that their longest wait can be measured.
if "raftlog" in INSTALLED_APPS:
    RAFTLOG |= {"ELECTION_TIMEOUT": 5.0, "PROPOSAL_TIMEOUT": 600.0}  # noqa: F405
if "sqlite" in DATABASES["default"]["ENGINE"]:
    DATABASES["default"]["OPTIONS"]["timeout"] = 600
