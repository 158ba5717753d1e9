"""Settings of the nodes of test_disaster_postgresql.py."""

from tests.processes.backup_settings import STORAGES  # noqa: F401
from tests.processes.orm_postgresql_settings import *  # noqa: F403
