"""The demo's settings with Django's own backend, whose writes bypass replication."""

from demo_site.settings import *  # noqa: F403
from demo_site.settings import DATABASES as _DATABASES

DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": _DATABASES["default"]["NAME"]}}
