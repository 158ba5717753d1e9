"""Settings of the case `contrib`: those of the other benchmarks, and every app of raftlog.contrib."""

import pkgutil

from benchmarks.site.settings import *  # noqa: F403
from benchmarks.site.settings import INSTALLED_APPS
from raftlog import contrib

INSTALLED_APPS = [
    "django.contrib.contenttypes",
    "django.contrib.auth",
    *INSTALLED_APPS,
    "benchmarks.contrib",
    *sorted(f"{contrib.__name__}.{module.name}" for module in pkgutil.iter_modules(contrib.__path__) if module.ispkg),
]
