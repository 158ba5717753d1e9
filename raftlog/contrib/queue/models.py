"""The one table of the task queue: a row for each call of a task.

tasks.py and backend.py insert rows. commands.py changes and prunes them. An operator can retry or delete them
(reports.py, admin.py). Each writer works in a database transaction, and needs no other lock.
"""

from __future__ import annotations

import datetime
import uuid
from typing import Any

from django.db import models
from django.db.models import Q

from raftlog.models import ReplicatedModel

NAME_LENGTH = 200
QUEUE_LENGTH = 64


class State(models.TextChoices):
    # Waits for its time and for a worker.
    READY = "READY", "ready"
    # Claimed by a worker, until claimed_until.
    RUNNING = "RUNNING", "running"
    # Completed; `result` is what it returned.
    SUCCESSFUL = "SUCCESSFUL", "successful"
    # A dead letter: all its attempts failed.
    FAILED = "FAILED", "failed"


class QueuedTask(ReplicatedModel):
    """One call of a task, from enqueueing until it is pruned."""

    # A version 7 UUID: it begins with the time of enqueueing, so that ids are in that order.
    id: models.UUIDField[uuid.UUID, uuid.UUID] = models.UUIDField(primary_key=True, editable=False)
    name: models.CharField[str, str] = models.CharField(max_length=NAME_LENGTH)
    # Alias in TASKS of the backend that enqueued it; "": raftlog's own @task.
    backend: models.CharField[str, str] = models.CharField(max_length=64, blank=True)
    queue: models.CharField[str, str] = models.CharField(max_length=QUEUE_LENGTH, default="default")
    # Tasks with a higher priority are claimed first.
    priority: models.SmallIntegerField[int, int] = models.SmallIntegerField(default=0)
    # {"args": […], "kwargs": {…}}
    arguments: models.JSONField[Any, Any] = models.JSONField()
    state: models.CharField[str, str] = models.CharField(max_length=10, choices=State.choices, default=State.READY)
    # The task is not claimed before this time. Changes: fail(), time_set_back(), retry().
    run_after: models.DateTimeField[datetime.datetime, datetime.datetime] = models.DateTimeField()
    max_attempts: models.PositiveSmallIntegerField[int, int] = models.PositiveSmallIntegerField(default=1)
    # Seconds until the second attempt, doubled for each further one.
    backoff: models.FloatField[float, float] = models.FloatField(default=0)
    # Seconds that a claim holds unless it is renewed.
    visibility: models.FloatField[float, float] = models.FloatField(default=60)
    # Seconds that the row is kept once it is finished.
    keep: models.FloatField[float, float] = models.FloatField(default=0)
    # One transaction has the task's writes and its completion. The claim is not renewed meanwhile.
    transactional: models.BooleanField[bool, bool] = models.BooleanField(default=False)

    enqueued_at: models.DateTimeField[datetime.datetime, datetime.datetime] = models.DateTimeField()
    # The times of the first claim, of the last claim, and of the end. NULL: that has not happened yet.
    started_at: models.DateTimeField[Any, Any] = models.DateTimeField(null=True, blank=True)
    last_attempted_at: models.DateTimeField[Any, Any] = models.DateTimeField(null=True, blank=True)
    finished_at: models.DateTimeField[Any, Any] = models.DateTimeField(null=True, blank=True)
    # Claims so far, without those that were given back. retry() sets it to 0.
    attempts: models.PositiveSmallIntegerField[int, int] = models.PositiveSmallIntegerField(default=0)
    # Token and worker of the last claim, current only while RUNNING. At first and after retry(): 0, "".
    claim: models.BigIntegerField[int, int] = models.BigIntegerField(default=0)
    worker: models.CharField[str, str] = models.CharField(max_length=NAME_LENGTH, blank=True)
    # By log time. Invariant: not null exactly while RUNNING.
    claimed_until: models.DateTimeField[Any, Any] = models.DateTimeField(null=True, blank=True)
    result: models.JSONField[Any, Any] = models.JSONField(null=True, blank=True)
    # [worker, class of the exception, traceback] of the last MAX_ERRORS failed attempts, the newest last.
    errors: models.JSONField[Any, Any] = models.JSONField(default=list, blank=True)
    # When it may be pruned. Invariant: not null exactly while the task is finished.
    keep_until: models.DateTimeField[Any, Any] = models.DateTimeField(null=True, blank=True)

    class Meta:
        verbose_name = "task"
        indexes = [
            models.Index(fields=["state", "queue", "-priority", "run_after", "id"], name="raftlog_queue_next_in_queue"),
            models.Index(fields=["state", "-priority", "run_after", "id"], name="raftlog_queue_next"),
            models.Index(
                fields=["claimed_until"], name="raftlog_queue_claimed", condition=Q(claimed_until__isnull=False)
            ),
            models.Index(fields=["keep_until"], name="raftlog_queue_finished", condition=Q(keep_until__isnull=False)),
        ]

    def __str__(self) -> str:
        return f"{self.name} {self.id} ({self.state})"

    @property
    def is_finished(self) -> bool:
        return self.state in (State.SUCCESSFUL, State.FAILED)

    @property
    def error(self) -> str:
        """The traceback of the last failed attempt; "" if none failed."""
        return str(self.errors[-1][2]) if self.errors else ""
