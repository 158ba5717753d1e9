"""The settings of one host, with locks and the default timeout."""

from benchmarks.commands.shop.settings import *  # noqa: F403
from benchmarks.commands.shop.settings import INSTALLED_APPS, RAFTLOG

INSTALLED_APPS = [*INSTALLED_APPS, "raftlog.contrib.locks"]
del RAFTLOG["PROPOSAL_TIMEOUT"]
