"""Retries the tasks of django-tasks-db that are marked as safe to repeat.

"Tasks" in docs/internals/commands.md explains the time limit, and what happens once a task has no attempts left.
"""

from raftlog.contrib.tasks.decorator import repeatable

__all__ = ["repeatable"]
