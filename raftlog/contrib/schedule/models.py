"""Tables of the schedule: the last due time of each job, and its runs. Only commands write them."""

from __future__ import annotations

import datetime

from django.db import models

from raftlog.models import ReplicatedModel

NAME_LENGTH = 200


class JobState(ReplicatedModel):
    """The last due time of a job. A leader makes the row when it first finds the job in its code."""

    name: models.CharField[str, str] = models.CharField(max_length=NAME_LENGTH, primary_key=True)
    # The due time that was fired last. Or else the log time of see(), or of time_set_back(), which set it too.
    # Invariant: fire() only moves it forward, and only time_set_back() moves it back.
    last_due: models.DateTimeField[datetime.datetime, datetime.datetime] = models.DateTimeField()

    class Meta:
        verbose_name = "job"
        ordering = ["name"]

    def __str__(self) -> str:
        return f"{self.name} until {self.last_due}"


class Run(ReplicatedModel):
    """A due time that was fired. The row never changes. fire() keeps the newest KEPT_RUNS of each job."""

    # The index of the entry.
    index: models.BigIntegerField[int, int] = models.BigIntegerField(primary_key=True)
    job: models.CharField[str, str] = models.CharField(max_length=NAME_LENGTH)
    due: models.DateTimeField[datetime.datetime, datetime.datetime] = models.DateTimeField()
    # Log time of the entry.
    fired_at: models.DateTimeField[datetime.datetime, datetime.datetime] = models.DateTimeField()
    # The node that proposed it.
    node: models.CharField[str, str] = models.CharField(max_length=64)
    # Id of the enqueued task, as hex. "" for a command, which runs in the entry.
    task: models.CharField[str, str] = models.CharField(max_length=32, blank=True)
    # The error of a command that failed; else "".
    error: models.TextField[str, str] = models.TextField(blank=True)

    class Meta:
        ordering = ["-due"]
        constraints = [models.UniqueConstraint(fields=["job", "due"], name="raftlog_schedule_once")]

    def __str__(self) -> str:
        return f"{self.job} at {self.due}"
