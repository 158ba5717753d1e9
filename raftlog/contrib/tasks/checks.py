"""The system checks of tasks (parts.py)."""

from collections.abc import Iterator

from django.core.checks import CheckMessage
from django.core.exceptions import ImproperlyConfigured
from django.db import router

from raftlog.checks import error
from raftlog.conf import Settings
from raftlog.contrib.tasks.requirements import APP, QUEUE_APP, task_model


def find_problems(settings: Settings) -> Iterator[CheckMessage]:
    """E037: the periodic command cannot reach the tasks."""
    try:
        model = task_model()
    except ImproperlyConfigured as reason:
        yield error("E037", str(reason), f"INSTALLED_APPS needs both {QUEUE_APP!r} and {APP!r}.")
        return
    if (alias := router.db_for_write(model)) != settings.database:
        message = f"The tasks are in DATABASES[{alias!r}], where the command of {APP} cannot retry them."
        hint = f"Add {model._meta.app_label!r} to `app_labels` in a subclass of raftlog.routers.ReplicatedRouter."
        yield error("E037", message, hint)
