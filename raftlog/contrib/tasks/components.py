"""The thread that counts the tasks that need an operator (parts.py).

The status only repeats its last result, so a locked table delays nothing. Followers count too, so that the problem
does not seem to end with a failover.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from django.db import Error as DatabaseError
from django.db import connections
from django.db.models import Count, Max, Min, QuerySet
from django.db.models.functions import Coalesce

from raftlog.contrib.tasks.report import PART, TaskCounts
from raftlog.contrib.tasks.unfinished import find_unfinished
from raftlog.contrib.tasks.waiting import QUEUE_FIELDS, find_waiting, queue_label
from raftlog.operations.node_context import NodeContext
from raftlog.raft.server.component import Component
from raftlog.raft.server.problems import FailureGroup
from raftlog.raft.server.threads import OnDeath, SetStatus
from raftlog.utils import clock
from raftlog.utils.staleness import local_reads

MIN_INTERVAL: Final = 5.0  # seconds between counts
MAX_INTERVAL: Final = 60.0
SCAN_SHARE: Final = 0.01  # of the time. No index covers the failed tasks, so a large table is counted less often

type _Counted = tuple[dict[str, int], dict[str, FailureGroup]]  # see TaskCounts


def components(context: NodeContext) -> Iterator[Component]:
    if context.is_dedicated and context.has_database and not context.settings.is_temporary:
        yield TaskCounter(context.settings.node_id, context.service.died)


class TaskCounter(Component):
    def __init__(self, node_id: str, on_death: OnDeath) -> None:
        super().__init__(node_id, on_death)
        self._counts: TaskCounts | None = None  # needs no lock, because each update is a single assignment
        self.add_thread("task-counter", self._main)

    def on_serving(self) -> None:
        self.wake()

    def status(self) -> dict[str, Any]:
        return {} if self._counts is None else {"parts": {PART: self._counts}}

    def _main(self, set_status: SetStatus) -> None:
        interval = MIN_INTERVAL
        while self.wait_for_work(interval):
            set_status("counting unfinished tasks")
            began_at = clock.monotonic()
            try:
                # The table may not exist yet. The node reports a database that fails, and the scheduler a query.
                with suppress(DatabaseError), local_reads():
                    self._counts = count_tasks()
            finally:
                connections.close_all()
            interval = min(max((clock.monotonic() - began_at) / SCAN_SHARE, MIN_INTERVAL), MAX_INTERVAL)
            set_status("waiting to count unfinished tasks")


def count_tasks() -> TaskCounts:
    unfinished, counts = find_unfinished(), TaskCounts()
    counts.exhausted, counts.failures["exhausted"] = _by_path(unfinished.exhausted)
    counts.unknown, counts.failures["unknown"] = _by_path(unfinished.unknown)
    counts.waiting, counts.failures["waiting"] = _by_queue(find_waiting())
    return counts


def _by_path(tasks: QuerySet[Any]) -> _Counted:
    """Count the tasks by their dotted path, and return the counts with a group of failures for each path and status.

    The statuses are kept apart because a dead worker's task has only the time of its start, which is not comparable
    with the times of failed tasks.
    """
    counts, failures = Counter[str](), {}
    ended_at = Coalesce("finished_at", "started_at", "enqueued_at")
    for path, status, count, latest in tasks.values_list("task_path", "status").annotate(Count("pk"), at=Max(ended_at)):
        counts[path] += count
        failures[f"{path} {status}"] = FailureGroup(count, latest.timestamp())
    return dict(counts), failures


def _by_queue(tasks: QuerySet[Any]) -> _Counted:
    """Count the tasks by their queue, and return the counts with one failure for each queue.

    A queue without a worker is one failure, however much it grows.
    """
    counts, failures = {}, {}
    for backend, queue, count, oldest in tasks.values_list(*QUEUE_FIELDS).annotate(Count("pk"), Min("enqueued_at")):
        label = queue_label(backend, queue)
        counts[label], failures[label] = count, FailureGroup(1, oldest.timestamp())
    return counts, failures
