"""This part's field of a node's status, `parts["tasks"]`. It never has a task's arguments or errors."""

from typing import Final

from msgspec import Struct

from raftlog.raft.server.problems import FailureGroup

PART: Final = "tasks"


class TaskCounts(Struct, kw_only=True):
    """The numbers of tasks that need an operator, by their dotted paths. UnfinishedTasks explains the fields."""

    exhausted: dict[str, int] = {}
    unknown: dict[str, int] = {}
    waiting: dict[str, int] = {}  # those that no worker takes, by the label of their queue instead (waiting.py)
    failures: dict[str, dict[str, FailureGroup]] = {}  # Found.failures, by the name of each field above
