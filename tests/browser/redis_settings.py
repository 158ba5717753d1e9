"""Settings of the processes of test_live_over_redis.py: the demo's, with a channel layer on the test's own Redis."""

import os

from demo_site.settings import *  # noqa: F403
from tests.recipes import recipe

exec(recipe("docs/howto/admin.md", "channel-layer").replace("6379", os.environ.get("RAFTLOG_TEST_REDIS", "6379")))
