"""Settings of hosts with a command that is due every minute."""

from tests.processes.errands.settings import *  # noqa: F403

INSTALLED_APPS = ["raftlog", "tests.processes.ticks"]
