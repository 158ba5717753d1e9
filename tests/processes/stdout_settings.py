"""Settings of a project that has locks, and logs to standard output, as many do in a container."""

from copy import deepcopy

from raftlog.testing.node_settings import *  # noqa: F403
from raftlog.testing.node_settings import INSTALLED_APPS, LOGGING

INSTALLED_APPS = [*INSTALLED_APPS, "raftlog.contrib.locks"]
DEBUG = True  # so that every wrapper has queries to log
LOGGING = deepcopy(LOGGING)
LOGGING["handlers"]["console"]["stream"] = "ext://sys.stdout"
LOGGING["loggers"]["django.db.backends"] = {"handlers": ["console"], "level": "DEBUG"}
