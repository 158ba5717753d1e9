"""Settings of the hosts of postgresql_hosts.py: the demo's, with the database that TEST_POSTGRESQL has as JSON."""

import json
import os

from tests.processes.orm_settings import *  # noqa: F403

DATABASES = {"default": json.loads(os.environ["TEST_POSTGRESQL"])}
