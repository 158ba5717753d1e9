"""Settings of the nodes and applications of the benchmarks: those of raftlog.testing, and the app of this directory."""

import json
import os

from raftlog.testing.node_settings import *  # noqa: F403
from raftlog.testing.node_settings import DATABASES

INSTALLED_APPS = ["raftlog", "benchmarks.site"]
# A benchmark runs the same code on other databases. The variable has Django's settings of one, as a JSON object.
DATABASES["default"] |= json.loads(os.environ.get("RAFTLOG_BENCH_DATABASE", "{}"))
