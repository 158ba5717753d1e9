"""The app configuration for tasks. The app has no tables, because django-tasks-db stores the tasks."""

from django.apps import AppConfig

from raftlog.commands import discovery


class TasksConfig(AppConfig):
    name = "raftlog.contrib.tasks"
    label = "raftlog_tasks"
    verbose_name = "Raft: tasks"

    def ready(self) -> None:
        # Otherwise the periodic command would import them, and a slow import would count against its time limit.
        discovery.autodiscover("tasks")
