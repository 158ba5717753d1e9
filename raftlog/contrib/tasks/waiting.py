"""Finds the tasks that no worker takes, whether or not they are `@repeatable`.

Workers do not register anywhere, so their only trace is in the rows of the tasks that they have started. One worker may
serve several queues. A queue is therefore served while any worker that has ever taken a task from it is active.
"""

from datetime import datetime, timedelta
from typing import Any, Final

from django.db.models import Q, QuerySet, TextField
from django.db.models.fields.json import KT
from django.db.models.functions import Cast
from django.utils import timezone

from raftlog.contrib.tasks.decorator import DEFAULT_TIME_LIMIT, policy_of
from raftlog.contrib.tasks.requirements import task_model
from raftlog.contrib.tasks.unfinished import GRACE

MAX_WAIT: Final = timedelta(minutes=5)  # longer than a failover, or a restart of the workers
QUEUE_FIELDS: Final = ("backend_name", "queue_name")


def find_waiting() -> QuerySet[Any]:
    """Return the tasks that have been due for MAX_WAIT in a queue whose workers were not active in that time."""
    tasks = task_model().objects.order_by()
    since = timezone.now() - MAX_WAIT
    # A task without a `run_after` has one in the far future.
    overdue: QuerySet[Any] = tasks.ready().filter(enqueued_at__lt=since)
    overdue = overdue.exclude(run_after__range=(since, timezone.now()))
    queues = list(overdue.values_list(*QUEUE_FIELDS).distinct())
    if not queues:
        return overdue.none()
    started = tasks.annotate(worker=Cast(KT("worker_ids__-1"), TextField()))  # or `in` would compare JSON
    active_workers = set(started.filter(_shows_activity(tasks, since)).values_list("worker", flat=True).distinct())
    unserved = Q(pk__in=[])
    for backend, queue in queues:
        in_queue = Q(backend_name=backend, queue_name=queue)
        if not started.filter(in_queue, worker__in=active_workers).exists():
            unserved |= in_queue
    return overdue.filter(unserved)


def _shows_activity(tasks: QuerySet[Any], since: datetime) -> Q:
    """Match the tasks that have started or finished since then, or that are running within their time limit."""
    is_active = Q(started_at__gte=since) | Q(finished_at__gte=since)
    for path in tasks.filter(status="RUNNING").values_list("task_path", flat=True).distinct():
        started_after = timezone.now() - timedelta(seconds=_time_limit(path) + GRACE)
        is_active |= Q(task_path=path, status="RUNNING", started_at__gte=started_after)
    return is_active


def _time_limit(path: str) -> float:
    """Return the time limit of the task with this dotted path, in seconds.

    A task without a limit gets the default, because the row of a dead worker would otherwise count forever.
    """
    try:
        policy = policy_of(path)
    except LookupError:
        return DEFAULT_TIME_LIMIT
    return policy.time_limit if policy else DEFAULT_TIME_LIMIT


def queue_label(backend: str, queue: str) -> str:
    return f"the queue {queue!r} of the backend {backend!r}"
