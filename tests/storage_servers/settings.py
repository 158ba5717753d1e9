"""Settings of a host whose storage for backups, and optionally whose database, are given as JSON."""

import json
import os

from raftlog.testing.node_settings import *  # noqa: F403

STORAGES = {"backups": json.loads(os.environ["TEST_STORAGE"])}
if "TEST_POSTGRESQL" in os.environ:
    DATABASES = {"default": json.loads(os.environ["TEST_POSTGRESQL"])}
