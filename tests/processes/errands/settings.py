"""Settings of the hosts of test_postgresql_commands.py."""

from raftlog.testing.node_settings import *  # noqa: F403
from tests.processes.orm_postgresql_settings import DATABASES  # noqa: F401

INSTALLED_APPS = ["raftlog", "raftlog.contrib.locks", "raftlog.contrib.sequences", "tests.processes.errands"]
