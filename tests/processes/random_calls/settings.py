from tests.formats.settings import *  # noqa: F403

INSTALLED_APPS = ["raftlog", "django.contrib.sessions", "tests.processes.random_calls"]
