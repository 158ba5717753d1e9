"""This part's field of a node's status, `parts["tasks"]`. It never has a task's arguments or errors."""

from typing import Final

from msgspec import Struct

PART: Final = "tasks"


class TaskCounts(Struct, kw_only=True):
    """The numbers of tasks that need an operator, by their dotted paths. UnfinishedTasks explains the fields."""

    exhausted: dict[str, int] = {}
    unknown: dict[str, int] = {}
