"""The app configuration for locks. `migrate` creates the tables through the log."""

from django.apps import AppConfig


class LocksConfig(AppConfig):
    name = "raftlog.contrib.locks"
    label = "raftlog_locks"
    verbose_name = "Raft: locks"
    default_auto_field = "django.db.models.BigAutoField"
