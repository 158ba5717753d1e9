"""Finds the `db_worker` services that a project with django-tasks-db needs."""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from django.apps import apps
from django.conf import settings as django_settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from raftlog.conf import is_beside_default

QUEUE_APP: Final = "django_tasks_db"
BACKEND: Final = "django_tasks_db.DatabaseBackend"
TASK_STOP_TIMEOUT: Final = 600  # seconds for the running task, as in the default of @repeatable


class TaskWorker(NamedTuple):
    name: str  # follows the site's name in that of the service
    arguments: list[str]  # of manage.py


def task_workers() -> list[TaskWorker]:
    """Return a worker for each database backend, because `db_worker` serves only one. Raises ImproperlyConfigured."""
    if not apps.is_installed(QUEUE_APP):
        return []
    options = ["--queue-name=*", "--no-reload"]
    if is_beside_default():
        # Django's check of a field may connect to `default`, which may be down. `raft run` checks without databases.
        options.append("--skip-checks")
    workers: dict[str, TaskWorker] = {}
    for alias in _database_backends() or ["default"]:
        name = "worker" if alias == "default" else "-".join(["worker", *re.findall("[a-z0-9]+", alias.lower())])
        if name in workers:
            raise ImproperlyConfigured(
                f"TASKS[{alias!r}] and another backend would share the service {name}. Rename it."
            )
        workers[name] = TaskWorker(name, ["db_worker", f"--backend={alias}", *options])
    return list(workers.values())


def task_worker_notes() -> Iterator[str]:
    if apps.is_installed(QUEUE_APP) and not _database_backends():
        yield f"The task worker cannot start until TASKS['default']['BACKEND'] is {BACKEND!r}."


def _database_backends() -> list[str]:
    backends = django_settings.TASKS
    base = import_string(BACKEND)
    return [alias for alias, options in backends.items() if issubclass(import_string(options["BACKEND"]), base)]
