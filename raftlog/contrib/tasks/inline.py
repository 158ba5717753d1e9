"""Runs tasks in a test's own thread and transaction, for `raft_inline` (parts.py).

The imports that need the apps to be installed are not lazy ones, because freezegun resolves those of every module.
"""

from datetime import UTC, datetime, timedelta
from typing import Any, Final

from django.db.models import Min, QuerySet
from django.utils import timezone

from raftlog.contrib.tasks.requirements import task_model
from raftlog.contrib.tasks.unfinished import find_unfinished

WORKER_ID: Final = "raft_inline"


def run_tasks() -> list[Any]:
    return _run(task_model().objects.ready())


def next_due_time() -> datetime | None:
    """Return when a task is next due to be run, retried or passed to its `on_exhausted`, or None if none is."""
    tasks = task_model().objects
    if tasks.ready().exists():  # a task without a `run_after` has one in the far future
        return datetime.now(UTC)  # a naive time would be ambiguous in the hour that daylight saving time repeats
    times = [tasks.filter(status="READY").aggregate(first=Min("run_after"))["first"]]
    unfinished = find_unfinished()
    if (unfinished.retryable | unfinished.to_settle).exists():
        times.append(timezone.now().replace(second=0, microsecond=0) + timedelta(minutes=1))  # as `retry_tasks` runs
    return min(filter(None, times), default=None)


def run_due_work() -> None:
    """Run the due tasks. At a full minute, first retry the unfinished ones, or schedule their `on_exhausted`."""
    from raftlog.contrib.tasks.commands import retry_tasks  # noqa: PLC0415

    now = timezone.now()
    if now.second == now.microsecond == 0:
        retry_tasks()
    run_tasks()


def _run(tasks: QuerySet[Any]) -> list[Any]:
    """Run the tasks one by one in this thread, and return their results.

    The worker's own loop would close the test's connection.
    """
    from django_tasks_db.management.commands.db_worker import Worker  # noqa: PLC0415

    worker = Worker(
        queue_names=["*"],
        excluded_queue_names=[],
        backend_name="",
        worker_id=WORKER_ID,
        interval=0,
        batch=True,
        startup_delay=False,
        max_tasks=None,
    )
    results = []
    while row := tasks.first():
        row.claim(WORKER_ID)
        worker.run_task(row)
        results.append(row.task_result)
    return results
