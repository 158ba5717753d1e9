"""Settings for the tests of Wagtail's search backend: only the apps that they need, since each test flushes all."""

from wagtail.test.settings import *  # noqa: F403

from suite_child.settings_wagtail import DATABASES, RAFTLOG

__all__ = ["DATABASES", "RAFTLOG"]

INSTALLED_APPS = [
    "wagtail.test.search",
    "wagtail.search",
    "wagtail",
    "taggit",
    "django.contrib.auth",
    "django.contrib.contenttypes",
]
AUTH_USER_MODEL = "auth.User"
