"""The app configuration for locks. `migrate` creates the tables through the log."""

from types import ModuleType

from django.apps import AppConfig

from raftlog.conf import query_caches


class LocksConfig(AppConfig):
    name = "raftlog.contrib.locks"
    label = "raftlog_locks"
    verbose_name = "Raft: locks"
    default_auto_field = "django.db.models.BigAutoField"

    def __init__(self, app_name: str, app_module: ModuleType | None) -> None:
        super().__init__(app_name, app_module)
        query_caches.exclude_app(self.label)
