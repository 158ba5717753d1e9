"""The settings of one host."""

from benchmarks.site.settings import *  # noqa: F403
from benchmarks.site.settings import DATABASES

INSTALLED_APPS = ["benchmarks.operations.shop"]
if DATABASES["default"]["ENGINE"].startswith("raftlog."):
    INSTALLED_APPS.append("raftlog")
