"""`retry_on_conflict` retries a function after a conflict, as RetryConflictsMiddleware does for requests.

Rule: retries.
"""

from __future__ import annotations

import functools
import random
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Any, Final, ParamSpec, TypeVar

from asgiref.sync import iscoroutinefunction
from django.db import connections
from django.db.transaction import TransactionManagementError

from raftlog.client.contention import Contention
from raftlog.client.effects import Effects, SavedFiles
from raftlog.client.exceptions import TransactionConflict
from raftlog.client.new_instances import forget_keys
from raftlog.runtime import clock
from raftlog.state_machine.port import port_of
from raftlog.state_machine.questions import is_inside_transaction
from raftlog.state_machine.tokens import Words, postgresql_tokens, sqlite_tokens

ATTEMPTS: Final = 10
FIRST_PAUSE: Final = 0.002  # seconds; doubled with each attempt, times a random factor below one
LAST_PAUSE: Final = 0.25

# Statements that change no rows.
_HARMLESS: Final = ("SELECT", "SAVEPOINT", "RELEASE", "ROLLBACK", "BEGIN", "COMMIT")

Parameters = ParamSpec("Parameters")
Result = TypeVar("Result")


def retry_on_conflict(function: Callable[Parameters, Result]) -> Callable[Parameters, Result]:
    """Decorate a function so that it is retried, for up to ten attempts, if it raises `TransactionConflict`.

    It is not retried once it has done something irreversible: committed a transaction, proposed a command or written to
    another database. In asynchronous code, decorate the synchronous function that `sync_to_async()` calls.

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
        contention = Contention(function)
        saved: SavedFiles = {}
        for attempt in range(1, ATTEMPTS + 1):
            with Effects(attempt, saved=saved, contention=contention) as effects, other_databases_watched(effects):
                try:
                    return function(*args, **kwargs)
                except TransactionConflict:
                    if effects.count:
                        raise
                    forget_keys(effects.inserted)
                    if attempt == ATTEMPTS:
                        raise
            pause(attempt)
        raise AssertionError("the last attempt neither returned nor raised: this is a bug in raftlog")

    return wrapper


def refuse_inside_atomic(name: str) -> None:
    """Raise TransactionManagementError if a replicated database has an open transaction."""
    for connection in connections.all(initialized_only=True):
        if port_of(connection).captures and is_inside_transaction(connection):
            raise TransactionManagementError(
                f"{name} retries on conflict, so it cannot be called inside atomic() on {connection.alias!r}. Call it "
                "outside, or decorate the function that opens the transaction"
            )


def pause(attempt: int) -> None:
    """Back off before the next attempt, so that two conflicting transactions do not collide again immediately."""
    longest = min(FIRST_PAUSE * 2**attempt, LAST_PAUSE)
    clock.sleep(longest * random.SystemRandom().random())


@contextmanager
def other_databases_watched(effects: Effects) -> Iterator[None]:
    """Count writes to unreplicated databases as irreversible effects, because a conflict does not roll them back."""

    def watch(execute: Callable[..., Any], sql: str, params: Any, many: bool, context: Mapping[str, Any]) -> Any:
        if may_write(sql, context["connection"].vendor):
            effects.note_final_effect()
        return execute(sql, params, many, context)

    with ExitStack() as stack:
        for connection in connections.all():
            if not port_of(connection).captures:
                stack.enter_context(connection.execute_wrapper(watch))
        yield


def may_write(sql: str, vendor: str) -> bool:
    """Return whether a statement on an unreplicated database may change rows."""
    words = Words(sqlite_tokens(sql) if vendor == "sqlite" else postgresql_tokens(sql))
    return words[words.main_keyword()] not in _HARMLESS or words.has(("(",), ("INSERT", "UPDATE", "DELETE", "MERGE"))
