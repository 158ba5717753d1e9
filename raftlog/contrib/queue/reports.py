"""For `raft queue` and the admin: shows queues and dead letters, tries tasks again, and removes them.

retry() and purge() are plain writes of rows, so they join the transaction of their caller.

Each function runs on the caller's thread, with that thread's connection.
"""

from __future__ import annotations

from typing import Any, Final

from django.db.models import Count, Min, Q, QuerySet
from django.utils import timezone

from raftlog.contrib.queue.models import QueuedTask, State

PURGED_AT_ONCE: Final = 500


def lengths() -> list[dict[str, Any]]:
    """For each queue: how many tasks are in which state, and for how many seconds the oldest has been due."""
    now = timezone.now()
    is_due = Q(state=State.READY, run_after__lte=now)
    rows = (
        QueuedTask.objects.values("queue")
        .annotate(
            due=Count("pk", filter=is_due),
            later=Count("pk", filter=Q(state=State.READY, run_after__gt=now)),
            running=Count("pk", filter=Q(state=State.RUNNING)),
            failed=Count("pk", filter=Q(state=State.FAILED)),
            successful=Count("pk", filter=Q(state=State.SUCCESSFUL)),
            oldest=Min("run_after", filter=is_due),
        )
        .order_by("queue")
    )
    return [{**row, "oldest": row["oldest"] and round((now - row["oldest"]).total_seconds(), 1)} for row in rows]


def dead_letters(queue: str, limit: int) -> list[dict[str, Any]]:
    """The newest dead letters of a queue ("": of all). `error` is the last line of the traceback."""
    rows = selected(queue=queue).order_by("-finished_at", "id")[:limit]
    return [
        {
            "id": str(row.pk),
            "name": row.name,
            "queue": row.queue,
            "attempts": row.attempts,
            "finished_at": row.finished_at,
            "error": (row.error.strip().splitlines() or [""])[-1],
        }
        for row in rows
    ]


def selected(*, queue: str = "", ids: list[str] | None = None, state: str = State.FAILED) -> QuerySet[QueuedTask]:
    """Tasks in a state, in a queue ("": in all), with these ids (None: any). Raises ValidationError for a wrong id."""
    rows = QueuedTask.objects.filter(state=state)
    if queue:
        rows = rows.filter(queue=queue)
    return rows if ids is None else rows.filter(pk__in=ids)


def retry(rows: QuerySet[QueuedTask]) -> int:
    """Make the dead letters among `rows` due again, with all their attempts. Returns how many."""
    return rows.filter(state=State.FAILED).update(
        state=State.READY, attempts=0, run_after=timezone.now(), finished_at=None, keep_until=None, claim=0, worker=""
    )


def purge(rows: QuerySet[QueuedTask]) -> int:
    """Remove those of `rows` that no worker runs, in small transactions. Returns how many."""
    removable = rows.exclude(state=State.RUNNING).order_by("id")
    total = 0
    while ids := list(removable.values_list("pk", flat=True)[:PURGED_AT_ONCE]):
        count, _ = QueuedTask.objects.filter(pk__in=ids).exclude(state=State.RUNNING).delete()
        total += count
        if not count:
            break  # workers have claimed them meanwhile
    return total
