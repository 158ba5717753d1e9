"""The settings of a node with README's shop, whose database is the one that TEST_POSTGRESQL has, if that is set."""

import json
import os

from tests.processes.shop_settings import *  # noqa: F403

if "TEST_POSTGRESQL" in os.environ:
    DATABASES = {"default": json.loads(os.environ["TEST_POSTGRESQL"])}
