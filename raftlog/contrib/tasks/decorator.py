"""The `@repeatable` decorator, and how the policy that it declares is found again from a task's row."""

import inspect
from collections.abc import Callable
from datetime import timedelta
from typing import Any, Final, NamedTuple, cast, overload

from django.utils.module_loading import import_string

from raftlog.contrib.tasks.requirements import require_app
from raftlog.contrib.tasks.time_limit import with_time_limit
from raftlog.utils.durations import in_seconds

DEFAULT_ATTEMPTS: Final = 10
MAX_ATTEMPTS: Final = 1_000  # a task's row lists the worker of each
DEFAULT_TIME_LIMIT: Final = 600.0  # seconds
MAX_TIME_LIMIT: Final = 7 * 86_400.0
_ATTRIBUTE: Final = "_raftlog_retry_policy"


class RetryPolicy(NamedTuple):
    attempts: int
    time_limit: float


@overload
def repeatable[F: Callable[..., Any]](function: F, /) -> F: ...


@overload
def repeatable[F: Callable[..., Any]](
    *, attempts: int = DEFAULT_ATTEMPTS, time_limit: float | timedelta = DEFAULT_TIME_LIMIT
) -> Callable[[F], F]: ...


def repeatable(
    function: Any = None, /, *, attempts: int = DEFAULT_ATTEMPTS, time_limit: float | timedelta = DEFAULT_TIME_LIMIT
) -> Any:
    """Mark a task as safe to repeat, so that it is retried if it fails or its worker dies. Put this below `@task`.

    Other Parameters:
        attempts (int): How often a worker may start the task. After that, `raft status` reports it.
        time_limit (float | timedelta): Seconds after which an attempt is interrupted and fails.

    Raises:
        TypeError: The decorator is above `@task`, or an option is invalid.
        ImproperlyConfigured: `raftlog.contrib.tasks` is not in `INSTALLED_APPS`.
    """
    if not isinstance(attempts, int) or not 1 <= attempts <= MAX_ATTEMPTS:
        raise TypeError(f"@repeatable: attempts is {attempts!r}; it must be an integer from 1 to {MAX_ATTEMPTS}")
    time_limit = in_seconds(time_limit)
    if not isinstance(time_limit, int | float) or not 0 < time_limit <= MAX_TIME_LIMIT:
        raise TypeError(
            f"@repeatable: time_limit is {time_limit!r}; it must be above 0 and at most {MAX_TIME_LIMIT:g} seconds"
        )

    def mark[F: Callable[..., Any]](function: F) -> F:
        if not inspect.isfunction(function):
            raise TypeError(
                f"@repeatable needs a function, but got {type(function).__name__}. Put it below @task, and pass its "
                "options by name"
            )
        require_app()
        limited = with_time_limit(function, time_limit)
        setattr(limited, _ATTRIBUTE, RetryPolicy(attempts, time_limit))
        return cast("F", limited)

    return mark if function is None else mark(function)


def policy_of(task_path: str) -> RetryPolicy | None:
    """Return None if the task is not marked. Raises LookupError if this release lacks the task or cannot import it."""
    try:
        function = import_string(task_path).func
    except Exception as error:  # one broken module must not keep the other tasks from being retried
        raise LookupError(task_path) from error
    return getattr(function, _ATTRIBUTE, None)
