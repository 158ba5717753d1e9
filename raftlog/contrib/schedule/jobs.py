"""`@scheduled`: jobs by name, with their due times. The leader's ticker fires them (ticker.py).

The thread that imports a job's module registers the job. Other threads only read.
"""

from __future__ import annotations

import datetime
from collections.abc import Callable, Iterator
from typing import Any, Final

from raftlog.contrib.queue import Task, task
from raftlog.contrib.schedule.models import NAME_LENGTH
from raftlog.contrib.schedule.times import Cron, Every

CATCH_UP: Final = ("one", "all", "none")
DEFAULT_GRACE: Final = 60.0  # seconds


class Job:
    """A task or command, and when it is due. Immutable."""

    def __init__(self, target: Any, times: Cron | Every, *, name: str, catch_up: str, grace: float) -> None:
        self.name = name or target.name
        if not 0 < len(self.name) <= NAME_LENGTH:
            raise ValueError(f"the job's name {self.name!r} has {len(self.name)} characters; use 1 to {NAME_LENGTH}")
        if catch_up not in CATCH_UP:
            raise ValueError(f"job {self.name}: catch_up is {catch_up!r}; use {', '.join(map(repr, CATCH_UP))}")
        if not isinstance(grace, (int, float)) or not 0 <= grace <= 366 * 86_400:
            raise ValueError(f"job {self.name}: grace is {grace!r}; give 0 to {366 * 86_400} seconds")
        self.target = target  # a Task, or a command
        self.is_command = not isinstance(target, Task)
        self.times = times
        self.catch_up = catch_up
        self.grace = datetime.timedelta(seconds=grace)

    def __repr__(self) -> str:
        return f"<Job {self.name}: {self.times}>"

    def call(self) -> dict[str, Any]:
        """The call for an entry. It is complete, so it does not depend on the code of each node."""
        if self.is_command:
            return {"command": self.target.name, "version": self.target.version}
        return {"task": self.target.describe()}

    def next_due(self, last_due: datetime.datetime, now: datetime.datetime) -> datetime.datetime | None:
        """The due time to fire now, for a job whose last due time was `last_due`. None: nothing is due.

        A due time counts as missed after `grace`.
        """
        first = self.times.after(last_due)
        if first > now:
            return None
        if self.catch_up == "all" or now - first <= self.grace:
            return first
        if self.catch_up == "one":
            return self.times.last(now)
        in_time = max(first, self.times.after(now - self.grace - datetime.timedelta(microseconds=1)))
        return in_time if in_time <= now else None


_jobs: dict[str, Job] = {}  # by name; filled by @scheduled, when the module of a job is imported


def all_jobs() -> Iterator[Job]:
    """All jobs in the code of this process, by name."""
    return (_jobs[name] for name in sorted(_jobs))


def scheduled(
    cron: str = "",
    *,
    every: float | datetime.timedelta | None = None,
    timezone: str = "UTC",
    catch_up: str = "one",
    grace: float = DEFAULT_GRACE,
    name: str = "",
    **options: Any,
) -> Callable[[Any], Any]:
    """Run a function at set times, each once in the cluster: `@scheduled("*/5 * * * *")`, `@scheduled(every=60)`.

    For a plain function or a @task, each due time enqueues a task, and a worker runs it. A @command runs on every node,
    in the entry itself. All are called without arguments.

    Args:
        cron: minute hour day month weekday, or @hourly and the like, by the wall clock of `timezone`.
        every: seconds, counted from 1970 in UTC. Use it instead of `cron`.
        catch_up: the policy for missed due times. "one": one run for all of them. "all": one run each. "none": no run.
        grace: seconds for which a due time still counts as in time.
        name: name of the job. Default: that of the task or command. A renamed job is a new job.
        options: options of @task, for a plain function.

    Raises ValueError, TypeError.
    """
    if bool(cron) == (every is not None):
        raise TypeError("@scheduled: give a cron expression or every=…, and not both")
    times: Cron | Every = Cron(cron, timezone) if cron else Every(every)  # type: ignore[arg-type]

    def declare(function: Any) -> Any:
        is_command = hasattr(function, "propose")
        if options and (is_command or isinstance(function, Task)):
            raise TypeError(f"@scheduled: {', '.join(sorted(options))}: options of a task belong to its @task")
        target = function if is_command or isinstance(function, Task) else task(**options)(function)
        job = Job(target, times, name=name, catch_up=catch_up, grace=grace)
        other = _jobs.get(job.name)
        if other is not None and _place(other.target) != _place(target):
            raise TypeError(
                f"the job {job.name!r} is declared twice, by {other.target!r} and {target!r}: give one another name=…"
            )
        _jobs[job.name] = job
        return target

    return declare


def _place(target: Any) -> tuple[str, str]:
    return target.__module__, target.__qualname__
