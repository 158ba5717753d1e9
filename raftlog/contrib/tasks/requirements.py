"""The apps that this part needs."""

from typing import Any, Final

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

APP: Final = "raftlog.contrib.tasks"
QUEUE_APP: Final = "django_tasks_db"


def require_app() -> None:
    """Raise ImproperlyConfigured unless this app is in INSTALLED_APPS. Works before the apps have been loaded."""
    if not any(name == APP or name.startswith(f"{APP}.") for name in settings.INSTALLED_APPS):
        raise ImproperlyConfigured(f"Nothing would retry the tasks. Add {APP!r} to INSTALLED_APPS.")


def task_model() -> Any:
    """Return the model of django-tasks-db. Raises ImproperlyConfigured."""
    if not apps.is_installed(QUEUE_APP):
        raise ImproperlyConfigured(f"{APP} retries the tasks of django-tasks-db, but {QUEUE_APP!r} is not installed.")
    return apps.get_model("django_tasks_database.DBTaskResult")
