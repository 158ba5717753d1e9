"""Settings of the nodes of test_singleton_processes.py: the demo's, with the app of the locks."""

from demo_site.settings import *  # noqa: F403
from demo_site.settings import INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "raftlog.contrib.locks"]
