"""The settings of a node with README's shop and with locks."""

from raftlog.testing.node_settings import *  # noqa: F403

INSTALLED_APPS = ["raftlog", "raftlog.contrib.locks", "benchmarks.commands.shop"]
