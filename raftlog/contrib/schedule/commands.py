"""The commands of jobs: register new ones, and fire them.

A call of `fire` names the job's previous due time, and does nothing unless the table agrees. An old and a new leader
may propose the same due time. Then one proposal gets through, and no due time is skipped.

Commands run on each node's thread that applies the log, one at a time.
"""

from __future__ import annotations

import datetime
from typing import Any

from raftlog import command, find_command
from raftlog.contrib.queue import enqueue_described
from raftlog.contrib.schedule.models import JobState, Run

KEPT_RUNS = 50  # of each job
EARLY = datetime.timedelta(seconds=1)  # a due time may be so far ahead of log time


@command(name="raftlog_schedule.see")
def see(ctx: Any, *, jobs: list[str]) -> None:
    """Register new jobs. Their due times count from now on."""
    for name in sorted(set(jobs)):
        JobState.objects.get_or_create(name=name, defaults={"last_due": ctx.now})


@command(name="raftlog_schedule.fire")
def fire(
    ctx: Any,
    *,
    job: str,
    after: datetime.datetime,
    due: datetime.datetime,
    node: str,
    call: dict[str, Any],
    error: str = "",
) -> bool:
    """Run `job` for its due time `due`, unless that was done: enqueue the task of `call`, or run its command.

    Args:
        after: the job's last due time, as the caller knows it.
        error: the command has failed. The error is recorded, and nothing is run.

    Returns whether the job was fired. False: `after` is not its last due time, or `due` has not come.
    """
    if not may_fire(job, after, due) or due > ctx.now + EARLY:
        return False
    JobState.objects.filter(pk=job).update(last_due=due)
    run = Run(index=ctx.index, job=job, due=due, fired_at=ctx.now, node=node, error=error)
    if not error and "task" in call:
        run.task = enqueue_described(ctx, call["task"]).pk.hex
    elif not error:
        name, version = call["command"], call["version"]
        found = find_command(name, version)  # not among the jobs: this node's code may no longer schedule it
        if found is None:  # after an ImportError the node waits at this entry for newer code
            raise ImportError(
                f"a job needs the command {name!r} version {version}, which this node's code lacks: install newer code"
            )
        found(ctx)
    run.save(force_insert=True)
    old = Run.objects.filter(job=job).order_by("-due").values_list("pk", flat=True)[KEPT_RUNS:]
    Run.objects.filter(pk__in=list(old)).delete()
    return True


@command(name="raftlog_schedule.time_set_back")
def time_set_back(ctx: Any, *, before: int, by: int) -> None:
    """`raft time` has set log time back from `before`: jobs go on from now. Due times that came too early come
    again."""
    if ctx.log_time < before:
        Run.objects.filter(due__gt=ctx.now).delete()
        JobState.objects.filter(last_due__gt=ctx.now).update(last_due=ctx.now)


def may_fire(job: str, after: datetime.datetime, due: datetime.datetime) -> bool:
    """Whether the last due time of the job is `after`, and `due` is later."""
    state = JobState.objects.filter(pk=job).first()
    return state is not None and state.last_due == after < due
