"""Settings of the workload `locks`."""

from tests.torture.torture_site.settings import *  # noqa: F403
from tests.torture.torture_site.settings import INSTALLED_APPS

INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", *INSTALLED_APPS, "raftlog.contrib.locks"]
