"""Settings of both sides. The stock side has the environment of a host, but runs no node."""

import json
import os

from raftlog.testing.node_settings import *  # noqa: F403
from raftlog.testing.node_settings import DATABASES, RAFTLOG

IS_REPLICATED = os.environ["TEST_ENGINE"].startswith("raftlog")
ALIAS = os.environ["TEST_ALIAS"]  # of the database that has the models
JOURNAL = os.environ["TEST_JOURNAL"]
INSTALLED_APPS = ["raftlog", "tests.differential.commands.boxoffice"]
SILENCED_SYSTEM_CHECKS = ["raftlog.E024"]

local = {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{DATABASES['default']['NAME']}-local"}
if "TEST_POSTGRESQL" in os.environ:
    name = f"{os.environ['TEST_POSTGRESQL_PREFIX']}_{RAFTLOG['NODE_ID']}"
    DATABASES["default"] = json.loads(os.environ["TEST_POSTGRESQL"]) | {"NAME": name, "OPTIONS": {}}
else:
    DATABASES["default"]["OPTIONS"] = {"transaction_mode": "IMMEDIATE", "timeout": 60}
DATABASES["default"]["ENGINE"] = os.environ["TEST_ENGINE"]

if ALIAS != "default":
    DATABASES = {"default": local, ALIAS: DATABASES["default"]}
    DATABASE_ROUTERS = ["raftlog.routers.ReplicatedRouter"]
    RAFTLOG["DATABASE"] = ALIAS
