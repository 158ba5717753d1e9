"""Settings of the nodes of test_rejected_entries.py, on either engine."""

import os

from raftlog.testing.node_settings import *  # noqa: F403

if "TEST_POSTGRESQL" in os.environ:
    from tests.processes.orm_postgresql_settings import DATABASES  # noqa: F401

INSTALLED_APPS = ["raftlog", "tests.processes.gate"]
ROOT_URLCONF = "tests.processes.gate.views"
ALLOWED_HOSTS = ["*"]
