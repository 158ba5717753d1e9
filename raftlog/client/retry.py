"""Retries after a conflict.

`retry()` is the only synchronous loop. The loop's callers decide what an attempt is and when to give up:
`retry_on_conflict` and RetryConflictsMiddleware for a unit of work, the backends for a statement in autocommit mode,
and the node for a command.

Rule: retries.
"""

import functools
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import ExitStack, asynccontextmanager, contextmanager
from typing import Any, Final

from asgiref.sync import iscoroutinefunction, sync_to_async
from django.db import connections
from django.db.transaction import TransactionManagementError

from raftlog.apply.introspection import is_inside_transaction
from raftlog.apply.port import BackendPort
from raftlog.client import effects
from raftlog.client.effects import AttemptHistory, Effects, Restart
from raftlog.client.handling import is_retried
from raftlog.client.new_instances import forget_keys
from raftlog.client.waits import count_retry
from raftlog.exceptions.database import TransactionConflict
from raftlog.sql.writes import may_write
from raftlog.utils import clock

FIRST_PAUSE: Final = 0.002  # seconds; doubled with each attempt, times a random factor below one
LAST_PAUSE: Final = 0.25


def retry[Result](run: Callable[[int], Result], may_retry: Callable[[int, TransactionConflict], bool]) -> Result:
    """Call `run` with the attempt's number, from 1, until `run` raises no conflict or `may_retry` returns False."""
    attempt = 1
    while True:
        try:
            return run(attempt)
        except TransactionConflict as conflict:
            if not may_retry(attempt, conflict):
                raise
        effects.note_retry()
        attempt += 1


class _MustRetry(TransactionConflict):
    """The work has met a conflict, perhaps a caught one, and has had no irreversible effect."""


def retry_on_conflict[**Parameters, Result](function: Callable[Parameters, Result]) -> Callable[Parameters, Result]:
    """Decorate a function so that it is retried, for up to ten attempts, if one of its transactions conflicts.

    The function is not retried once it has done something irreversible: committed a transaction, proposed a command or
    written to another database. A retry does repeat mails, payments and anything else outside the database. In
    asynchronous code, decorate the synchronous function that `sync_to_async()` calls.

    Returns:
        A function with the same signature and result.

    Raises:
        TypeError: `function` is a coroutine function.
        TransactionManagementError: The function was called inside `atomic()`, whose earlier statements cannot be
            retried.
        TransactionConflict: The last attempt conflicted, or a retry would repeat an irreversible effect.
    """
    if iscoroutinefunction(function):
        raise TypeError(
            f"{getattr(function, '__qualname__', function)} is a coroutine function, which retry_on_conflict cannot "
            "retry. Move its writes into a synchronous function, decorate that, and call it through sync_to_async()"
        )

    @functools.wraps(function)
    def wrapper(*args: Parameters.args, **kwargs: Parameters.kwargs) -> Result:
        refuse_inside_atomic(function.__qualname__)
        return run_with_retries(lambda: function(*args, **kwargs))

    return wrapper


def run_with_retries[Result](work: Callable[[], Result]) -> Result:
    """Call `work` until an attempt meets no conflict, has had an irreversible effect, or is the last.

    A conflict counts even if the work catches it, and returns a result or raises another exception instead.
    """
    history = AttemptHistory()

    def run(attempt: int) -> Result:
        if attempt > 1:
            pause(attempt - 1)
        with _attempt(attempt, history) as this, writes_watched(this):
            return work()

    return retry(run, lambda _, conflict: isinstance(conflict, _MustRetry))


async def arun_with_retries[Result](work: Callable[[], Awaitable[Result]]) -> Result:
    """Await `work`, and retry it after a conflict as run_with_retries() does."""
    history = AttemptHistory()
    attempt = 1
    while True:
        try:
            with _attempt(attempt, history) as this:
                async with awrites_watched(this):
                    return await work()
        except _MustRetry:
            effects.note_retry()
        await sync_to_async(pause)(attempt)
        attempt += 1


@contextmanager
def _attempt(number: int, history: AttemptHistory) -> Iterator[Effects]:
    """Wrap one attempt. If it must be retried, _MustRetry replaces the result or exception."""
    with Effects(number, history) as this:
        try:
            yield this
            if not this.must_retry:
                return
        except Restart as restart:
            if restart.effects is not this:
                raise
        except Exception as error:
            this.has_conflicted |= is_retried(error)
            if not this.must_retry:
                raise
        finally:
            if this.has_conflicted and not this.count:
                forget_keys(this.inserted)
    raise _MustRetry


def refuse_inside_atomic(name: str) -> None:
    """Raise TransactionManagementError if a replicated database has an open transaction."""
    for connection in connections.all(initialized_only=True):
        if isinstance(connection, BackendPort) and is_inside_transaction(connection):
            raise TransactionManagementError(
                f"{name} retries on conflict, so it cannot be called inside atomic() on {connection.alias!r}. Call it "
                "outside, or decorate the function that opens the transaction"
            )


def pause(attempt: int) -> None:
    """Back off before the next attempt, so that two conflicting transactions do not collide again immediately."""
    count_retry()
    longest = min(FIRST_PAUSE * 2**attempt, LAST_PAUSE)
    clock.sleep(longest * random.SystemRandom().random())


@contextmanager
def writes_watched(work: Effects) -> Iterator[None]:
    """Pass the statements of this thread's connections through _watch()."""
    watched = [
        connection.execute_wrappers
        for connection in connections.all()
        if _watch not in connection.execute_wrappers and (work.can_retry or not isinstance(connection, BackendPort))
    ]
    for wrappers in watched:
        wrappers.append(_watch)
    try:
        yield
    finally:
        for wrappers in watched:  # execute_wrapper() would remove the last one, which a signal handler may have added
            wrappers.remove(_watch)


@asynccontextmanager
async def awrites_watched(work: Effects) -> AsyncIterator[None]:
    """Enter writes_watched() in the thread in which sync_to_async() runs this task's queries."""
    stack = ExitStack()
    try:
        await sync_to_async(stack.enter_context)(writes_watched(work))
        yield
    finally:
        await sync_to_async(stack.close)()


def _watch(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Mapping[str, Any]) -> Any:
    """Keep a write from ruling out a retry that is or may become necessary.

    After a conflict, the next write ends the attempt. A write to an unreplicated database is irreversible, because a
    conflict does not roll that write back, so open transactions first take the locks that prevent their conflicts.
    """
    connection, work = context["connection"], effects.current()
    is_replicated = isinstance(connection, BackendPort)
    is_relevant = not is_replicated or effects.to_retry()
    if work is not None and is_relevant and may_write(sql, connection):
        effects.restart_if_conflicted()
        for each in connections.all(initialized_only=True) if work.can_retry else ():
            if isinstance(each, BackendPort):
                each.rule_out_conflicts()
        effects.note_final_effect()
    return execute(sql, params, many, context)
