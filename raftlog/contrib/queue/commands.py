"""The commands of the queue: claim, renew, complete, release and prune tasks.

The token of a claim is the index of the entry that made it. Only the current claim can complete a task, so each task is
completed once, however often it was tried. A late completion names an older token, and is refused.

Every node runs the functions of this file, inside the entry of a command. A transactional task also calls holds() and
succeed(), inside its own transaction on its worker's host (running.py).

Commands run on each node's thread that applies the log, one at a time.
"""

from __future__ import annotations

import datetime
import json
from typing import Any

from django.db.models import DateTimeField, F, Q, Value
from django.db.models.functions import Coalesce

from raftlog import command
from raftlog.contrib.queue.models import QueuedTask, State
from raftlog.contrib.queue.signals import task_finished

MAX_CLAIMS = 1_000  # tasks in one entry
MAX_BATCH_BYTES = 1 << 20  # of a worker's claims or outcomes in one entry, whatever MAX_COMMAND_BYTES says
MAX_PRUNED = 1_000
MAX_ERRORS = 10  # failed attempts of a task that are remembered
MAX_BACKOFF = 86_400.0  # seconds


@command(name="raftlog_queue.claim")
def claim(ctx: Any, *, worker: str, queues: list[str], count: int) -> list[str]:
    """Give `worker` up to `count` due tasks of `queues` (none named: of all). Returns their ids as hex, in order.

    Tasks of high priority come first, then those that were due first. The token of each claim is this entry's index.
    Expired claims are taken back first.
    """
    count = max(0, min(count, MAX_CLAIMS))
    take_back(ctx.now)
    due = QueuedTask.objects.filter(state=State.READY, run_after__lte=ctx.now)
    # One query for each queue, because each can walk along an index and stop early.
    parts = [due.filter(queue=queue) for queue in sorted(set(queues))] if queues else [due]
    found: list[tuple[int, datetime.datetime, Any, float]] = []
    for part in parts:
        rows = part.order_by("-priority", "run_after", "id").values_list("priority", "run_after", "id", "visibility")
        found += list(rows[:count])
    found.sort(key=lambda row: (-row[0], row[1], row[2]))
    by_visibility: dict[float, list[Any]] = {}
    chosen = found[:count]
    for _, _, task_id, visibility in chosen:
        by_visibility.setdefault(visibility, []).append(task_id)
    for visibility, ids in by_visibility.items():
        QueuedTask.objects.filter(pk__in=ids).update(
            state=State.RUNNING,
            claim=ctx.index,
            worker=worker,
            attempts=F("attempts") + 1,
            started_at=Coalesce("started_at", Value(ctx.now, DateTimeField())),
            last_attempted_at=ctx.now,
            claimed_until=later(ctx.now, visibility),
        )
    return [row[2].hex for row in chosen]


def take_back(now: datetime.datetime) -> None:
    """An expired claim counts as a failed attempt: its worker has died, hangs, or is slow."""
    for task in QueuedTask.objects.filter(claimed_until__lte=now).order_by("claimed_until", "id")[:MAX_CLAIMS]:
        text = f"its claim ran out at {task.claimed_until}: worker {task.worker} died, hung, or was too slow"
        fail(task, now, "raftlog.contrib.queue.exceptions.ClaimLost", text, may_wait=False)


@command(name="raftlog_queue.renew", max_bytes=MAX_BATCH_BYTES)
def renew(ctx: Any, *, claims: list[list[Any]]) -> list[bool]:
    """Renew claims, [id, token] each, for their visibility. Returns for each whether it is still current."""
    held = current(claims)
    for task in held.values():
        task.claimed_until = later(ctx.now, task.visibility)
        task.save(update_fields=["claimed_until"])
    return [(task_id, token) in held for task_id, token in claims]


@command(name="raftlog_queue.complete", max_bytes=MAX_BATCH_BYTES)
def complete(ctx: Any, *, outcomes: list[list[Any]]) -> list[bool]:
    """Record outcomes of attempts: [id, token, result as JSON text, class of the exception or "", traceback] each.

    Returns for each whether it is recorded. An attempt whose claim is not current changes nothing, and gets False. A
    repeated outcome that has finished its task gets True again.
    """
    claims = [[task_id, token] for task_id, token, *_ in outcomes]
    held = current(claims)
    recorded = set(held) | finished_before(claims, held)
    successes: dict[tuple[str | None, float], list[QueuedTask]] = {}
    for task_id, token, result, kind, text in outcomes:
        task = held.pop((task_id, token), None)
        if task is None:
            continue
        if kind:
            fail(task, ctx.now, kind, text)
        else:
            successes.setdefault((result, task.keep), []).append(task)
    for (result, _), tasks in successes.items():
        succeed(tasks, ctx.now, result)
    return [(task_id, token) in recorded for task_id, token in claims]


def current(claims: list[list[Any]]) -> dict[tuple[str, int], QueuedTask]:
    """The tasks whose current claim is among these, [id, token] each."""
    found = QueuedTask.objects.in_bulk([task_id for task_id, _ in claims])
    tasks = {task.id.hex: task for task in found.values()}
    return {(key, token): tasks[key] for key, token in claims if key in tasks and holds(tasks[key], token)}


def finished_before(claims: list[list[Any]], held: dict[tuple[str, int], QueuedTask]) -> set[tuple[str, int]]:
    """Which of `claims` have finished their task, and so are not in `held`."""
    rest = {(task_id, token) for task_id, token in claims if (task_id, token) not in held}
    found = QueuedTask.objects.filter(pk__in=[task_id for task_id, _ in rest], keep_until__isnull=False)
    return rest & {(task_id.hex, token) for task_id, token in found.values_list("pk", "claim")}


def holds(task: QueuedTask, token: int) -> bool:
    """Whether the claim with this token is the current one. An expired claim stays current until take_back()."""
    return task.state == State.RUNNING and task.claim == token


def succeed(tasks: list[QueuedTask], now: datetime.datetime, result: str | None) -> None:
    """Finish tasks as SUCCESSFUL, all with this result (JSON text) and kept for the same time."""
    finish(tasks, now, {"state": State.SUCCESSFUL, "result": None if result is None else json.loads(result)})


def fail(task: QueuedTask, now: datetime.datetime, kind: str, text: str, *, may_wait: bool = True) -> None:
    """Record a failed attempt. The task is tried again later, or becomes a dead letter."""
    errors = [*task.errors, [task.worker, kind, text]][-MAX_ERRORS:]
    if task.attempts >= task.max_attempts:
        finish([task], now, {"state": State.FAILED, "errors": errors})
        return
    pause = min(task.backoff * 2 ** (task.attempts - 1), MAX_BACKOFF) if may_wait else 0.0
    again = {"state": State.READY, "errors": errors, "claimed_until": None, "run_after": later(now, pause)}
    QueuedTask.objects.filter(pk=task.pk).update(**again)


def finish(tasks: list[QueuedTask], now: datetime.datetime, values: dict[str, Any]) -> None:
    """The one place where tasks are finished, in the transaction of the command or of a transactional task."""
    values |= {"claimed_until": None, "finished_at": now, "keep_until": later(now, tasks[0].keep)}
    QueuedTask.objects.filter(pk__in=[task.pk for task in tasks]).update(**values)
    for task in tasks:
        for name, value in values.items():
            setattr(task, name, value)
        task_finished.send(sender=QueuedTask, task=task)


def later(now: datetime.datetime, seconds: float) -> datetime.datetime:
    return now + datetime.timedelta(seconds=seconds)


@command(name="raftlog_queue.release", max_bytes=MAX_BATCH_BYTES)
def release(ctx: Any, *, claims: list[list[Any]]) -> int:
    """Give back claimed tasks that have not begun. No attempt is counted. Returns how many claims were current."""
    ids = [task.pk for task in current(claims).values()]
    return QueuedTask.objects.filter(pk__in=ids).update(
        state=State.READY, claimed_until=None, attempts=F("attempts") - 1
    )


@command(name="raftlog_queue.time_set_back")
def time_set_back(ctx: Any, *, before: int, by: int) -> None:
    """`raft time` has set log time back from `before` by `by` microseconds: move the dates of tasks along.

    A `run_after` that the caller chose stays. It moves only if enqueueing or a failed attempt has set it.
    """
    if ctx.log_time >= before:
        return
    earlier = datetime.timedelta(microseconds=by)
    for name in ("claimed_until", "keep_until"):
        QueuedTask.objects.filter(**{f"{name}__gt": ctx.now}).update(**{name: F(name) - earlier})
    chosen_by_log = Q(run_after=F("enqueued_at")) | Q(attempts__gt=0)
    QueuedTask.objects.filter(chosen_by_log, run_after__gt=ctx.now).update(run_after=F("run_after") - earlier)


@command(name="raftlog_queue.prune")
def prune(ctx: Any) -> int:
    """Delete finished tasks whose time is over, at most MAX_PRUNED, the oldest first. Returns how many."""
    old = QueuedTask.objects.filter(keep_until__lte=ctx.now).order_by("keep_until", "id")
    ids = list(old.values_list("pk", flat=True)[:MAX_PRUNED])
    QueuedTask.objects.filter(pk__in=ids).delete()
    return len(ids)
