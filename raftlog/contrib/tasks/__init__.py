"""Retries the tasks of django-tasks-db that are marked as safe to repeat."""

from raftlog.contrib.tasks.decorator import repeatable

__all__ = ["repeatable"]
