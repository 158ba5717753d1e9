"""Fixtures for tests of the admin."""

import pytest

from tests.admin.log_pages import pages, register  # noqa: F401
from tests.admin.office_site import site  # noqa: F401
from tests.admin.outage_site import outage  # noqa: F401


@pytest.fixture
def with_admin(settings, tmp_path):
    """Settings with Django's admin, its templates, and an empty directory for the node."""
    settings.INSTALLED_APPS = [
        *settings.INSTALLED_APPS,
        "django.contrib.sessions",
        "django.contrib.messages",
        "django.contrib.admin",
    ]
    settings.TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}]
    settings.RAFTLOG = {"DATA_DIR": str(tmp_path)}
