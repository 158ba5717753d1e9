"""Settings of the trial of locks."""

from benchmarks.site.settings import *  # noqa: F403
from benchmarks.site.settings import INSTALLED_APPS as _INSTALLED_APPS

INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", *_INSTALLED_APPS, "raftlog.contrib.locks"]
