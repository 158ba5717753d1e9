"""The app configuration for tasks. The app has no tables, because django-tasks-db stores the tasks."""

from django.apps import AppConfig
from django.db.backends.signals import connection_created
from django.tasks.signals import task_started

from raftlog.commands import discovery
from raftlog.contrib.tasks import recorder, watchdog


class TasksConfig(AppConfig):
    name = "raftlog.contrib.tasks"
    label = "raftlog_tasks"
    verbose_name = "Raft: tasks"

    def ready(self) -> None:
        connection_created.connect(watchdog.note_connection)
        task_started.connect(recorder.on_task_started)
        # Otherwise the periodic command would import them, and a slow import would count against its time limit.
        discovery.autodiscover("tasks")
