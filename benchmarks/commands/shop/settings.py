"""Those of raftlog.testing, and this app."""

from raftlog.testing.node_settings import *  # noqa: F403
from raftlog.testing.node_settings import LOGGING

INSTALLED_APPS = ["raftlog", "shop"]
LOGGING["loggers"]["raftlog"]["level"] = "WARNING"  # type: ignore[index]
