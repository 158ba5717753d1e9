"""Settings of nodes whose state machine has no database."""

from benchmarks.site.settings import *  # noqa: F403
from tests.torture.disk_faults import meet_faults

INSTALLED_APPS = ["raftlog", "benchmarks.log_only"]
meet_faults()  # only if a benchmark asks for it
