"""A small project whose app comes from the release that PYTHONPATH names. With TEST_POSTGRESQL, it uses that server."""

import os

from demo_site.settings import *  # noqa: F403

INSTALLED_APPS = ["raftlog", "upgraded_shop"]
MIDDLEWARE = []
TEMPLATES = []
ROOT_URLCONF = "tests.processes.upgrade.urls"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
del ASGI_APPLICATION, WSGI_APPLICATION  # noqa: F821
if "TEST_BACKUPS" in os.environ:
    from tests.processes.backup_settings import STORAGES  # noqa: F401
if "TEST_POSTGRESQL" in os.environ:
    from tests.processes.orm_postgresql_settings import DATABASES  # noqa: F401
