"""Settings of the nodes of test_idle.py: the demo's on either engine, with Redis and a site that sends changes."""

import os

from tests.browser.redis_settings import *  # noqa: F403
from tests.browser.redis_settings import INSTALLED_APPS

if "TEST_POSTGRESQL" in os.environ:
    from tests.processes.orm_postgresql_settings import DATABASES  # noqa: F401

INSTALLED_APPS = [*INSTALLED_APPS, "raftlog.contrib.locks"]
ASGI_APPLICATION = "tests.processes.changes_asgi.application"
