"""Settings of the hosts of test_postgresql_commit.py."""

from tests.processes.own_server_settings import *  # noqa: F403
from tests.processes.own_server_settings import DATABASES, INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "tests.processes.commit_steps"]
DATABASES["default"]["CONN_MAX_AGE"] = None
