"""The `@command` decorator. An application proposes a call, and the leader's worker runs it once."""

from collections.abc import Callable, Iterable
from datetime import datetime, timedelta
from typing import Any, Concatenate, Literal, cast, overload

from asgiref.sync import sync_to_async
from django.apps import apps
from django.core.exceptions import ImproperlyConfigured

from raftlog.commands import propose as proposing
from raftlog.commands.context import CommandContext
from raftlog.commands.function import DEFAULT_TIME_LIMIT, CommandFunction, Function
from raftlog.commands.options import SCHEDULE_OPTIONS, CommandToPropose, CommandToSchedule
from raftlog.commands.other_databases import direct_call
from raftlog.commands.registry import registry
from raftlog.commands.scheduling import schedule as scheduling
from raftlog.conf import current_settings


class Command[**P, R](CommandFunction):
    """A function that the leader runs in a transaction, as returned by `@command`.

    Use `propose()` to replicate a call, or `schedule()` to have the call run later.

    A direct call runs the function in `atomic()`, in the calling thread. Outside a command, that is an ordinary
    transaction: it does not take turns with calls, is not in the history, and must lock the rows that it relies on.
    """

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        with direct_call(current_settings().database):
            return cast("R", self.function(*args, **kwargs))

    def propose(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Replicate a call to this command and return its result.

        Pass the function's arguments, without a context. Blocks until the leader has run the call and a majority has
        stored the call's changes, for at most `RAFTLOG["PROPOSAL_TIMEOUT"]` seconds plus any time limit beyond the
        default, and then until this host has applied them. `IntegrityError`, `DataError` and the exceptions listed in
        `@command(raises=...)` keep their type, and the listed ones their attributes.

        After the commit, this waits up to one second for the call's `on_commit()` hooks, and then returns the result
        even if they are still running.

        Raises:
            CommandFailed: The function raised any other exception, whose traceback is shown. The function's changes
                were rolled back.
            CommandTimedOut: The function exceeded its time limit. A subclass of CommandFailed.
            CommandNotSupported: The leader's code lacks the command, or does not accept its arguments.
            PermanentError: The function uses a missing table or column. The function's changes were rolled back.
            NotProposed: The call was not run, for example because there is no leader. It is safe to retry.
            OutcomeUnknown: The call timed out and the command may still commit. Pass `error.proposal_id` to
                `raftlog.outcome()` to find out.
            InvalidArguments: The arguments do not match the signature, or would not arrive as they were sent.
            InsideTransaction: Called inside `atomic()` or inside a command.
        """
        return cast("R", proposing.propose(self, self.arguments.by_name(args, kwargs)))

    async def apropose(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Replicate a call asynchronously, like `propose()`. If you cancel the task, the command may still commit."""
        return cast("R", await proposing.apropose(self, self.arguments.by_name(args, kwargs)))

    def schedule(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Store a call in the replicated database, for the leader to run once.

        Use `using()` to set the call's time.

        This is an ordinary write. Inside a command or `atomic()`, the call is stored only if that work commits.

        Raises:
            InvalidArguments: The arguments do not match the signature, or `run_after` or `schedule_key` is invalid.
            InsideTransaction: Only another database has an open transaction, with which the call could not commit.
        """
        scheduling.schedule(self, self.arguments.by_name(args, kwargs))

    async def aschedule(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Store a call for the leader to run once. This is the asynchronous version of `schedule()`."""
        await sync_to_async(self.schedule)(*args, **kwargs)

    def cancel(self, schedule_key: str) -> bool:
        """Delete this command's waiting or failed call with this key. Like `schedule()`, this is an ordinary write.

        Returns:
            Whether there was such a call, which then never takes effect. False if the call has taken effect already.

        Raises:
            InvalidArguments: The key is invalid.
            InsideTransaction: As for `schedule()`.
        """
        return scheduling.cancel(self, schedule_key)

    async def acancel(self, schedule_key: str) -> bool:
        """Delete the waiting or failed call with this key. This is the asynchronous version of `cancel()`."""
        return await sync_to_async(self.cancel)(schedule_key)

    @overload
    def using(
        self,
        *,
        timeout: float | timedelta | None = None,
        proposal_id: str = "",
        idempotency_key: str | None = None,
        idempotency_scope: str = "",
    ) -> CommandToPropose[P, R]: ...

    @overload
    def using(
        self, *, run_after: datetime | timedelta | None, schedule_key: str | None = None
    ) -> CommandToSchedule[P]: ...

    @overload
    def using(self, *, schedule_key: str | None) -> CommandToSchedule[P]: ...

    def using(self, **options: Any) -> Any:
        """Return this command with options for either `propose()` or `schedule()`.

        ```python
        buy.using(timeout=2, idempotency_key="order-4711").propose(item_id=3)
        expire.using(run_after=timedelta(minutes=10), schedule_key="hold 7").schedule(hold_id=7)
        ```

        The result is immutable, so you can keep it and share it among threads. Call its own `using()` to get a copy in
        which options are added or overridden.

        The values are checked when you make the call. It raises `ValueError` for an invalid timeout or ID,
        `InvalidArguments` for an invalid key or time, and `IdempotencyKeyReused` for the key of a different call.

        Other Parameters:
            timeout (float | timedelta | None): Seconds for which `propose()` waits for the result, including the time
                that this host takes to apply the command.
            proposal_id (str): The ID of an earlier proposal whose outcome is unknown. The command is applied at most
                once.
            idempotency_key (str | None): 1 to 200 printable characters. A later proposal with the same key, from any
                process, returns the recorded result instead of being applied.
            idempotency_scope (str): A namespace for the idempotency key, of up to 200 characters.
            run_after (datetime | timedelta | None): The cluster's time from which a scheduled call may run. A datetime
                must be aware. A timedelta counts from `context.now` inside a command, and otherwise from the cluster's
                present time.
            schedule_key (str | None): 1 to 200 printable characters. The scheduled call replaces this command's waiting
                or failed call with the same key, and `cancel()` finds it by that key.

        Returns:
            With `run_after` or `schedule_key`, an object that has `schedule()`, `aschedule()` and `using()`. With the
            other options, one that has `propose()`, `apropose()` and `using()`.

        Raises:
            TypeError: An option is unknown, or options of `propose()` and of `schedule()` are mixed.
        """
        if not options:
            return self
        if options.keys().isdisjoint(SCHEDULE_OPTIONS):
            return CommandToPropose(self, options)
        return CommandToSchedule(self, options)


class ContextCommand[**P, R](Command[P, R]):
    """A command that is declared with `takes_context=True`. A direct call passes the context first."""

    def __call__(self, context: CommandContext, /, *args: P.args, **kwargs: P.kwargs) -> R:  # type: ignore[override]
        with direct_call(current_settings().database):
            return cast("R", self.function(context, *args, **kwargs))


@overload
def command[**P, R](function: Callable[P, R], /) -> Command[P, R]: ...


@overload
def command[**P, R](
    *,
    takes_context: Literal[False] = False,
    name: str = "",
    raises: Iterable[type[Exception]] = (),
    time_limit: float | timedelta = DEFAULT_TIME_LIMIT,
    max_bytes: int | None = None,
    cron: str | None = None,
    time_zone: str | None = None,
) -> Callable[[Callable[P, R]], Command[P, R]]: ...


@overload
def command[**P, R](
    *,
    takes_context: Literal[True],
    name: str = "",
    raises: Iterable[type[Exception]] = (),
    time_limit: float | timedelta = DEFAULT_TIME_LIMIT,
    max_bytes: int | None = None,
    cron: str | None = None,
    time_zone: str | None = None,
) -> Callable[[Callable[Concatenate[CommandContext, P], R]], ContextCommand[P, R]]: ...


def command(function: Function | None = None, /, **options: Any) -> Any:
    """Turn a function into a command, as `@command` or with options.

    The function is ordinary Django code, which the leader runs inside `atomic()`. The arguments and the result are
    restored by their annotations, which may name an `Enum` or a dataclass.

    Other Parameters:
        takes_context (bool): Whether the function's first parameter is a `CommandContext`.
        name (str): The name by which the leader finds the function, by default `"<app label>.<function>"`. Set this to
            the old name if you rename or move the function in a rolling upgrade.
        time_limit (float | timedelta): Seconds after which a call is stopped and fails. Other commands wait while the
            call runs, and on SQLite so do all writes.
        raises (Iterable[type[Exception]]): Exceptions that are expected outcomes. They reach the caller unwrapped.
        max_bytes (int | None): The size limit of the encoded arguments, instead of `RAFTLOG["MAX_COMMAND_BYTES"]`.
        cron (str | None): A cron expression of five fields, such as `"0 3 * * *"`. The leader calls the function at
            those times, without arguments, and once in the whole cluster. A system check reports an invalid one.
        time_zone (str | None): The name of the time zone of `cron` and its calls, by default `TIME_ZONE`.

    Returns:
        (Command): The command, whose `propose()` has the parameters and return type of the function.

    Raises:
        TypeError: The function is a coroutine or generator function, or takes `*args` or `**kwargs`; an annotation is
            not supported; an option is invalid; or another command has the same name.
        ImproperlyConfigured: `cron` is given after Django has been set up. Declare it in an app's `commands.py`.
    """

    def declare(function: Function) -> Command[..., Any]:
        kind = ContextCommand if options.get("takes_context") else Command
        declared: Command[..., Any] = kind(function, **options)
        if declared.cron is not None and apps.ready:
            raise ImproperlyConfigured(
                f"@command {declared.__module__}.{function.__qualname__}: cron= is declared after Django has been set "
                "up, so the leader would not know the schedule. Move the command to an installed app's commands.py"
            )
        registry.add(declared)
        return declared

    return declare if function is None else declare(function)
