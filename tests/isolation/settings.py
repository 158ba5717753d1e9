"""Settings of the hosts and of the control. TEST_POSTGRESQL has the database as JSON."""

import json
import os

from raftlog.testing.node_settings import *  # noqa: F403

DATABASES = {"default": json.loads(os.environ["TEST_POSTGRESQL"])}
INSTALLED_APPS = ["raftlog"] if DATABASES["default"]["ENGINE"].startswith("raftlog") else []
