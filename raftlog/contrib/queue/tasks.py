"""`@task`: functions that workers run. To enqueue one is to insert a row, so it joins the caller's transaction.

Any thread may enqueue. A thread of a worker runs the function (worker.py).
"""

from __future__ import annotations

import datetime
import functools
import inspect
import json
import secrets
import uuid
from collections.abc import Callable, Iterable
from dataclasses import KW_ONLY, dataclass, replace
from typing import Any, Final, overload

from asgiref.sync import iscoroutinefunction
from django.utils import timezone
from django.utils.module_loading import import_string

import raftlog
from raftlog.contrib.queue.exceptions import NoSuchTask
from raftlog.contrib.queue.models import NAME_LENGTH, QUEUE_LENGTH, QueuedTask

MIN_PRIORITY: Final = -100
MAX_PRIORITY: Final = 100
MAX_ATTEMPTS: Final = 1_000
MAX_SECONDS: Final = 10 * 366 * 86_400.0
MAX_ARGUMENT_BYTES: Final = 1 << 20

# Options that Task.using() can change for one call.
_CHANGEABLE: Final = ("queue", "priority", "run_after", "max_attempts", "backoff", "visibility", "keep")

# Options that a task's row has as columns, and all columns that describe() returns.
_OPTIONS: Final = ("name", "queue", "priority", "max_attempts", "backoff", "visibility", "keep", "transactional")
_DESCRIBED: Final = (*_OPTIONS, "arguments")


@dataclass(eq=False)
class Task:
    """A function that can be enqueued. A plain call runs it at once. Immutable. task() explains the fields."""

    function: Callable[..., Any]
    _: KW_ONLY
    name: str = ""
    queue: str = "default"
    priority: int = 0
    max_attempts: int = 3
    backoff: float = 5.0
    visibility: float = 60.0
    keep: float = 86_400.0
    transactional: bool = False
    run_after: datetime.datetime | None = None

    def __post_init__(self) -> None:
        self.name = self.name or f"{self.function.__module__}.{self.function.__qualname__}"
        self._check()
        functools.update_wrapper(self, self.function)

    def __repr__(self) -> str:
        return f"<Task {self.name}>"

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self.function(*args, **kwargs)

    def using(self, **options: Any) -> Task:
        """The same task with other options: queue, priority, run_after, max_attempts, backoff, visibility, keep.

        `run_after` is an aware datetime, or a timedelta from now. Raises TypeError, ValueError.
        """
        if unknown := sorted(set(options) - set(_CHANGEABLE)):
            raise TypeError(f"{self.name}: using() takes {', '.join(_CHANGEABLE)}, not {', '.join(unknown)}")
        if isinstance(after := options.get("run_after"), datetime.timedelta):
            options["run_after"] = timezone.now() + after
        return replace(self, **options)

    def enqueue(self, /, *args: Any, **kwargs: Any) -> QueuedTask:
        """Insert a call into the queue. It is there if and only if the open transaction commits.

        Arguments must be JSON, so pass keys of rows, not rows. Raises TypeError, ValueError.
        """
        return QueuedTask.objects.create(**self.columns(*new_id(self.name), args, kwargs))

    def enqueue_many(self, calls: Iterable[dict[str, Any]]) -> list[QueuedTask]:
        """Enqueue one call for each dictionary of keyword arguments, all in one entry of the log."""
        rows = [QueuedTask(**self.columns(*new_id(self.name), (), kwargs)) for kwargs in calls]
        return QueuedTask.objects.bulk_create(rows)

    def describe(self, /, *args: Any, **kwargs: Any) -> dict[str, Any]:
        """A call as plain data, for an argument of a command: see enqueue_described()."""
        return {key: getattr(self, key) for key in _OPTIONS} | {"arguments": as_json(self.name, args, kwargs)}

    def enqueue_in(self, ctx: Any, /, *args: Any, **kwargs: Any) -> QueuedTask:
        """As enqueue(), inside a command. Id and time come from its context, so all nodes insert the same row.

        The task's options come from the code of each node. If that may differ, during an upgrade, pass describe() to
        the command as an argument, and call enqueue_described().
        """
        return QueuedTask.objects.create(**self.columns(*id_in_command(ctx), args, kwargs))

    def columns(self, task_id: uuid.UUID, now: datetime.datetime, args: Any, kwargs: Any) -> dict[str, Any]:
        """The values of the row of one call."""
        return self.describe(*args, **kwargs) | {"id": task_id, "enqueued_at": now, "run_after": self.run_after or now}

    def _check(self) -> None:
        """Raises ValueError or TypeError, with option, value and limit."""
        for key, low, high in (
            ("priority", MIN_PRIORITY, MAX_PRIORITY),
            ("max_attempts", 1, MAX_ATTEMPTS),
            ("backoff", 0, MAX_SECONDS),
            ("visibility", 0.1, MAX_SECONDS),
            ("keep", 0, MAX_SECONDS),
        ):
            value = getattr(self, key)
            is_whole = key in ("priority", "max_attempts")
            if not isinstance(value, int if is_whole else (int, float)) or isinstance(value, bool):
                kind = "a whole number" if is_whole else "a number"
                raise TypeError(f"task {self.name}: {key} must be {kind}, not {value!r}")
            if not low <= value <= high:
                raise ValueError(f"task {self.name}: {key} is {value!r}, outside {low} to {high}: use that range")
        for key, length in (("name", NAME_LENGTH), ("queue", QUEUE_LENGTH)):
            value = getattr(self, key)
            if not isinstance(value, str) or not 0 < len(value) <= length or "," in value:
                raise ValueError(f"task {self.name}: {key} is {value!r}; use 1 to {length} characters, no comma")
        after = self.run_after
        if after is not None and (not isinstance(after, datetime.datetime) or timezone.is_naive(after)):
            raise ValueError(
                f"task {self.name}: run_after is {after!r}, no aware datetime; using() takes a timedelta too"
            )


def enqueue_described(ctx: Any, call: dict[str, Any]) -> QueuedTask:
    """In a command: enqueue the call that describe() returned, due at once. It does not depend on the node's code.

    Raises TypeError, ValueError: the command fails alike on every node.
    """
    check_described(call)
    task_id, now = id_in_command(ctx)
    return QueuedTask.objects.create(id=task_id, enqueued_at=now, run_after=now, **call)


def check_described(call: dict[str, Any]) -> None:
    """Raises TypeError or ValueError if describe() cannot have returned `call`. The message names the field."""
    if unknown := sorted(set(call) - set(_DESCRIBED)):
        raise TypeError(f"a described task has the fields {', '.join(_DESCRIBED)}; not {', '.join(map(str, unknown))}")
    if missing := [key for key in ("name", "arguments") if key not in call]:
        raise TypeError(f"a described task lacks {', '.join(missing)}; hand over what describe() gave")
    name, arguments = call["name"], call["arguments"]
    if not name:
        raise ValueError(f"a described task's name is {name!r}; use 1 to {NAME_LENGTH} characters")
    options = {key: value for key, value in call.items() if key != "arguments"}
    Task(enqueue_described, **options)  # checks its options
    if not isinstance(arguments, dict) or arguments.keys() != {"args", "kwargs"}:
        raise TypeError(f'task {name}: arguments must be {{"args": […], "kwargs": {{…}}}}, not {arguments!r}')
    as_json(name, arguments["args"], arguments["kwargs"])


def as_json(name: str, args: Any, kwargs: dict[str, Any]) -> dict[str, Any]:
    """The arguments as the database will return them. Raises TypeError, ValueError, with the argument's name."""
    size = 0
    for where, value in [*enumerate(args), *kwargs.items()]:
        try:
            size += len(json.dumps(value, allow_nan=False))
        except (TypeError, ValueError) as error:
            raise TypeError(
                f"{name}: argument {where!r} is no JSON ({error}); pass numbers, text, lists, dicts"
            ) from None
    if size > MAX_ARGUMENT_BYTES:
        raise ValueError(
            f"{name}: the arguments take {size} bytes, the limit is {MAX_ARGUMENT_BYTES}: pass keys of rows"
        )
    return {"args": json.loads(json.dumps(list(args))), "kwargs": json.loads(json.dumps(kwargs))}


# Ids: version 7 UUIDs begin with the time, so their order is that of enqueueing.


def new_id(name: str) -> tuple[uuid.UUID, datetime.datetime]:
    """The id for a call of the task `name`, and the time. Raises TypeError in a command: both differ between nodes."""
    if raftlog.is_applying():
        raise TypeError(
            f"{name}: inside a command, which runs on every node, use {name.rpartition('.')[2]}.enqueue_in(ctx, …)"
        )
    now = timezone.now()
    return uuid7(int(now.timestamp() * 1000), secrets.randbits(74)), now


def id_in_command(ctx: Any) -> tuple[uuid.UUID, datetime.datetime]:
    """For a task that a command enqueues: the same on every node."""
    return uuid7(ctx.log_time // 1000, ctx.random.getrandbits(74)), ctx.now


def uuid7(milliseconds: int, chance: int) -> uuid.UUID:
    """RFC 9562, section 5.7: 48 bits of time, then 74 random bits."""
    high, low = chance >> 62, chance & (1 << 62) - 1
    return uuid.UUID(int=(milliseconds & (1 << 48) - 1) << 80 | 7 << 76 | high << 64 | 2 << 62 | low)


# By name

_named: dict[str, Task] = {}  # filled by @task, when the module of a task is imported


def get_task(name: str, backend: str = "") -> Any:
    """The task with this name: a Task, or one of Django's tasks API if its `backend` enqueued the row.

    Raises NoSuchTask.
    """
    if name in _named and not backend:
        return _named[name]
    try:
        found = import_string(name)
    except ImportError as error:
        if name in _named and not backend:  # the import has just registered it
            return _named[name]
        raise NoSuchTask(f"this process knows no task {name!r} ({error}): install the code that has it") from error
    if not isinstance(found, Task) and not (backend and hasattr(found, "call")):
        raise NoSuchTask(f"{name} is no task, but {found!r}: put @task above it")
    return found


@overload
def task(function: Callable[..., Any], /) -> Task: ...


@overload
def task(
    *,
    name: str = ...,
    queue: str = ...,
    priority: int = ...,
    max_attempts: int = ...,
    backoff: float = ...,
    visibility: float = ...,
    keep: float = ...,
    transactional: bool = ...,
) -> Callable[[Callable[..., Any]], Task]: ...


def task(function: Callable[..., Any] | None = None, /, **options: Any) -> Task | Callable[[Callable[..., Any]], Task]:
    """Make a function a task: `@task`, or `@task(queue="mail")`.

    Args:
        name: its name in the queue. Default: module and function. Set it before you move or rename the function.
        queue: the name of its queue. Workers can serve only some queues.
        priority: -100 to 100. Higher ones run first.
        max_attempts: after so many failed attempts the task is a dead letter.
        backoff: seconds from the first failed attempt to the second. Doubled after each further one.
        visibility: seconds that a claim holds. Workers renew it while the task runs. If a worker dies, the task is
            tried again after at most this time.
        keep: seconds for which the result or failure is kept.
        transactional: run it in one transaction with its completion, so that its writes happen once.
    """

    def declare(function: Callable[..., Any]) -> Task:
        if not callable(function) or iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
            raise TypeError(
                f"@task: {function!r} must be a plain function; in it, call async code with async_to_sync()"
            )
        made = Task(function, **options)
        other = _named.setdefault(made.name, made)
        if (other.function.__module__, other.function.__qualname__) != (function.__module__, function.__qualname__):
            raise TypeError(
                f"the task {made.name!r} is declared twice, by {other.function!r} and {function!r}: give one a name=…"
            )
        _named[made.name] = made
        return made

    return declare if function is None else declare(function)
