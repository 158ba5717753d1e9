"""Settings of the nodes that are backed up and restored on PostgreSQL."""

from tests.processes.backup_settings import STORAGES  # noqa: F401
from tests.processes.orm_postgresql_settings import *  # noqa: F403

INSTALLED_APPS = [*INSTALLED_APPS, "benchmarks.site"]  # noqa: F405
