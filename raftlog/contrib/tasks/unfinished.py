"""Finds the tasks whose last attempt did not succeed, and returns them to the queue.

All state is in the rows of django-tasks-db, where a worker appends its ID to `worker_ids` when it starts an attempt.
Each update repeats the condition by which its rows were found, because a slow worker may record a success in between.
"""

from collections import defaultdict
from datetime import timedelta
from typing import Any, Final, NamedTuple

from django.db.models import Q, QuerySet
from django.utils import timezone

from raftlog.contrib.tasks.decorator import DEFAULT_TIME_LIMIT, policy_of
from raftlog.contrib.tasks.requirements import task_model

GRACE: Final = 10.0  # seconds after the time limit, in which a worker that is alive records the failure itself
MAX_RETRIED: Final = 500  # in one call, which keeps the command short
MAX_DELAY: Final = 60  # minutes
SETTLING_TIME: Final = timedelta(minutes=5)  # a task that waits longer for its `on_exhausted` needs an operator
# Keys in `args_kwargs`, which django-tasks-db never writes back, not even from a worker that was frozen.
SETTLED: Final = "settled_by"  # nothing more is to be done. The value is the name of the `on_exhausted`, if that ran
GAVE_UP: Final = "gave_up_on"  # no attempt is left. The value is the path of the exception's class


class UnfinishedTasks(NamedTuple):
    retryable: QuerySet[Any]
    to_settle: QuerySet[Any]  # they have used up their attempts, and have an `on_exhausted`
    exhausted: QuerySet[Any]  # they have used up their attempts, and nothing is about to settle them
    unknown: QuerySet[Any]  # their code cannot be imported, so nothing says whether they are safe to repeat


def find_unfinished() -> UnfinishedTasks:
    """Return the tasks whose last attempt has failed or whose worker is presumed dead, grouped by what they need.

    Tasks without `@repeatable` are left out, and so are settled ones.
    """
    tasks = task_model().objects.order_by().exclude(args_kwargs__has_key=SETTLED)
    paths = tasks.filter(status__in=("RUNNING", "FAILED")).values_list("task_path", flat=True).distinct()
    retryable = to_settle = exhausted = unknown = Q(pk__in=[])
    for path in list(paths):
        try:
            policy = policy_of(path)
        except LookupError:
            unknown |= _has_ended(path, DEFAULT_TIME_LIMIT)
            continue
        if policy is not None:
            has_ended = _has_ended(path, policy.time_limit)
            lacks_last_attempt = f"worker_ids__{policy.attempts - 1}__isnull"
            gave_up = Q(args_kwargs__has_key=GAVE_UP)
            retryable |= has_ended & Q(**{lacks_last_attempt: True}) & ~gave_up
            has_no_attempt_left = has_ended & (Q(**{lacks_last_attempt: False}) | gave_up)
            if policy.on_exhausted is None:
                exhausted |= has_no_attempt_left
            else:
                to_settle |= has_no_attempt_left
                exhausted |= has_no_attempt_left & _has_ended_long_ago(policy.time_limit)
    return UnfinishedTasks(*map(tasks.filter, (retryable, to_settle, exhausted, unknown)))


def _has_ended(path: str, time_limit: float) -> Q:
    """Match the tasks whose attempt has failed, or whose worker must be presumed dead."""
    started_before = timezone.now() - timedelta(seconds=time_limit + GRACE)
    return Q(task_path=path) & (Q(status="FAILED") | Q(status="RUNNING", started_at__lt=started_before))


def _has_ended_long_ago(time_limit: float) -> Q:
    long_ago = timezone.now() - SETTLING_TIME
    return Q(finished_at__lt=long_ago) | Q(started_at__lt=long_ago - timedelta(seconds=time_limit + GRACE))


def retry_with_backoff(tasks: QuerySet[Any]) -> int:
    """Return up to MAX_RETRIED of the tasks to the queue, and return their number."""
    by_attempts = defaultdict(list)
    for pk, worker_ids in tasks.order_by("started_at").values_list("pk", "worker_ids")[:MAX_RETRIED]:
        by_attempts[len(worker_ids)].append(pk)
    return sum(requeue(tasks.filter(pk__in=pks), _delay_after(attempts)) for attempts, pks in by_attempts.items())


def _delay_after(attempts: int) -> timedelta:
    """Return the delay before the next retry of a task that has had this many attempts.

    The first retry has no delay, because a failover is soon over. Later ones must outlast a mail server's outage.
    """
    return timedelta(minutes=0 if attempts < 2 else min(2 ** (attempts - 2), MAX_DELAY))


def requeue(tasks: QuerySet[Any], delay: timedelta = timedelta()) -> int:
    """Give each task another attempt, and return their number."""
    return tasks.update(status="READY", finished_at=None, run_after=timezone.now() + delay)
