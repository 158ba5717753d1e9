"""Settings of the hosts of the tests of commands. With TEST_POSTGRESQL, they use that server."""

import os

from raftlog.testing.node_settings import *  # noqa: F403

INSTALLED_APPS = ["raftlog", "raftlog.contrib.locks", "sequences", "tests.processes.errands"]
if "TEST_POSTGRESQL" in os.environ:
    from tests.processes.orm_postgresql_settings import DATABASES  # noqa: F401
