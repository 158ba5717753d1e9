"""The `@repeatable` decorator, and how the policy that it declares is found again from a task's row."""

import inspect
from collections.abc import Callable, Collection
from datetime import timedelta
from typing import Any, Final, NamedTuple, cast, overload

from django.utils.module_loading import import_string

from raftlog.commands.decorator import Command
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
    on_exhausted: Command[..., Any] | str | None
    give_up_on: tuple[type[Exception], ...]

    def command_name(self) -> str:
        """Return the name of the `on_exhausted` command, or "".

        A command's own name is known only once the apps are loaded.
        """
        return self.on_exhausted.name if isinstance(self.on_exhausted, Command) else self.on_exhausted or ""

    def gives_up_on(self, error: BaseException | None) -> bool:
        """Return whether the error ends the attempts. A group does so if each of its exceptions would."""
        if isinstance(error, BaseExceptionGroup):
            return error.split(self.give_up_on)[1] is None
        return isinstance(error, self.give_up_on)


# The dotted paths of the functions with `on_exhausted`, for the system check.
settling_tasks: Final[set[str]] = set()


@overload
def repeatable[F: Callable[..., Any]](function: F, /) -> F: ...


@overload
def repeatable[F: Callable[..., Any]](
    *,
    attempts: int = DEFAULT_ATTEMPTS,
    time_limit: float | timedelta = DEFAULT_TIME_LIMIT,
    on_exhausted: Command[..., Any] | str | None = None,
    give_up_on: Collection[type[Exception]] = (),
) -> Callable[[F], F]: ...


def repeatable(
    function: Any = None,
    /,
    *,
    attempts: int = DEFAULT_ATTEMPTS,
    time_limit: float | timedelta = DEFAULT_TIME_LIMIT,
    on_exhausted: Command[..., Any] | str | None = None,
    give_up_on: Collection[type[Exception]] = (),
) -> Any:
    """Mark a task as safe to repeat, so it is retried if it fails or its task worker dies. Put this below `@task`.

    Other Parameters:
        attempts (int): How often a task worker may start the task.
        time_limit (float | timedelta): Seconds after which an attempt is interrupted and fails, and its programs are
            killed.
        on_exhausted (Command | str | None): A command, or its name, to run once with the task's arguments after the
            last attempt has failed. Without one, `raft status` reports the task.
        give_up_on (Collection[type[Exception]]): Exception classes that make an attempt the last one, as do their
            subclasses.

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
    if not (on_exhausted is None or isinstance(on_exhausted, Command | str)) or on_exhausted == "":
        raise TypeError(f"@repeatable: on_exhausted is {on_exhausted!r}; it must be a @command, or the name of one")
    if not isinstance(give_up_on, Collection) or isinstance(give_up_on, str) or not all(map(_is_exception, give_up_on)):
        raise TypeError(
            f"@repeatable: give_up_on is {give_up_on!r}; it must be a list of subclasses of Exception, such as "
            "[ValueError]"
        )

    def mark[F: Callable[..., Any]](function: F) -> F:
        if not inspect.isfunction(function):
            raise TypeError(
                f"@repeatable needs a function, but got {type(function).__name__}. Put it below @task, and pass its "
                "options by name"
            )
        require_app()
        limited = with_time_limit(function, time_limit)
        setattr(limited, _ATTRIBUTE, RetryPolicy(attempts, time_limit, on_exhausted, tuple(give_up_on)))
        if on_exhausted is not None:
            settling_tasks.add(f"{function.__module__}.{function.__qualname__}")
        return cast("F", limited)

    return mark if function is None else mark(function)


def _is_exception(value: object) -> bool:
    return isinstance(value, type) and issubclass(value, Exception)


def policy_of(task_path: str) -> RetryPolicy | None:
    """Return the task's retry policy, or None if it is not `@repeatable`.

    Raises LookupError if this release lacks the task or cannot import it.
    """
    try:
        function = import_string(task_path).func
    except Exception as error:  # one broken module must not keep the other tasks from being retried
        raise LookupError(task_path) from error
    return policy_of_function(function)


def policy_of_function(function: Callable[..., Any]) -> RetryPolicy | None:
    return getattr(function, _ATTRIBUTE, None)
