"""The settings of one host, with locks."""

from benchmarks.commands.shop.settings import *  # noqa: F403
from benchmarks.commands.shop.settings import INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "raftlog.contrib.locks"]
