"""linearizable(), max_staleness() and catch_up() wait until this host's database is recent enough for the next query.

The guarantee refers to the moment they are entered: later queries on this thread's connection to the replicated
database see that state or a newer one.

Test databases apply entries inline, so there is nothing to wait for. A Barrier is immutable and therefore thread-safe.
"""

from __future__ import annotations

import asyncio
import functools
import math
from collections.abc import Callable, Generator
from typing import Any, Final, TypeVar, overload

from asgiref.sync import iscoroutinefunction, sync_to_async
from django.db import connections
from django.db.utils import DatabaseError

from raftlog.client import propose
from raftlog.client.node_log import log_for
from raftlog.client.read_rounds import Confirmed, ReadRounds, current_rounds, not_confirmed
from raftlog.exceptions import InsideTransaction, NodeUnavailable, ReadNotConfirmed, TooStale
from raftlog.runtime import clock, forks
from raftlog.state_machine.commands.context import is_applying
from raftlog.state_machine.port import port_of
from raftlog.state_machine.questions import is_inside_transaction

FIRST_PAUSE: Final = 0.001  # seconds between polls of the applied index, doubling up to LAST_PAUSE
LAST_PAUSE: Final = 0.02
STALENESS_TIMEOUT: Final = 1.0  # seconds that max_staleness() waits for a newer answer
CATCH_UP_TIMEOUT: Final = 2.0

Function = TypeVar("Function", bound=Callable[..., Any])


# The state that a thread's own connection sees


def refuse_inside_transaction(alias: str, what: str) -> None:
    """Raise InsideTransaction in an open transaction, which keeps reading its old snapshot (rule: contrib apps)."""
    if is_applying():
        raise InsideTransaction(
            f"{what}: a command or hook that is being applied reads the state at its own position in the log and "
            "cannot wait for later entries. Remove this call"
        )
    connection = connections[alias]
    inside = is_inside_transaction(connection) if applies_inline(alias) else connection.in_atomic_block
    # Without autocommit, the driver begins a transaction before any query.
    begins_by_itself = connection.connection is not None and not (connection.in_atomic_block or connection.autocommit)
    if inside or begins_by_itself:
        raise InsideTransaction(
            f"{what}: this thread has an open transaction on DATABASES[{alias!r}], which keeps reading its old "
            "snapshot. Call it before the atomic block. If ATOMIC_REQUESTS is on, mark the view with "
            "@transaction.non_atomic_requests"
        )


def applies_inline(alias: str) -> bool:
    """Return whether entries are applied by the connection that creates them, as in test databases."""
    return log_for(alias).holds_write_lock


def applied_here(alias: str) -> int:
    """Return the applied index that this thread's next query sees, or 0 if there is no database yet."""
    port_of(connections[alias]).fetch_open_results()
    return int(_applied_row(alias, "applied_index") or 0)


def cluster_here() -> str:
    """Return the cluster ID in this host's database, or "" if it is unknown or entries are applied inline."""
    alias = propose.limits().alias
    return "" if applies_inline(alias) else str(_applied_row(alias, "cluster_id") or "")


def _applied_row(alias: str, column: str) -> Any:
    """Return the column's value, or None if there is no database yet."""
    try:
        with connections[alias].cursor() as cursor:
            cursor.execute(f"SELECT {column} FROM raftlog_appliedindex WHERE id = 1")
            row = cursor.fetchone()
    except DatabaseError:
        return None
    return row[0] if row else None


def see(alias: str, index: int, deadline: float, what: str) -> None:
    """Wait until this thread's connection sees the entry at `index`. Raises ReadNotConfirmed, InsideTransaction."""
    refuse_inside_transaction(alias, what)
    pause = FIRST_PAUSE
    while (applied := applied_here(alias)) < index:
        if clock.monotonic() >= deadline:
            raise not_confirmed(
                f"{what}: this thread's connection to DATABASES[{alias!r}] is at entry {applied}, before {index}. "
                "The local node may be lagging or down, or the connection may have an unfinished query (.iterator()) "
                "or point to a different database than the node's"
            )
        clock.sleep(min(pause, max(deadline - clock.monotonic(), 0)))
        pause = min(2 * pause, LAST_PAUSE)


_see_async = sync_to_async(see, thread_sensitive=True)
_refuse_async = sync_to_async(refuse_inside_transaction, thread_sensitive=True)


class Barrier:
    """Waits until reads have the guarantee. Use it with `with`, `async with` or `await`, or as a decorator.

    Args:
        name: The name to use in error messages.
        timeout: Seconds to wait for a leader's answer.
        seconds: The maximum age of that answer. If 0, it must be newer than this call.
    """

    def __init__(self, name: str, timeout: float, seconds: float = 0.0) -> None:
        if not 0 < timeout <= propose.MAX_TIMEOUT:
            raise ValueError(f"timeout is {timeout!r}; it must be above 0 and at most {propose.MAX_TIMEOUT} seconds")
        self._name = name
        self._timeout = timeout
        self._seconds = seconds

    @forks.using_node
    def __enter__(self) -> int:
        """Return the index that is now visible."""
        alias = propose.limits().alias
        refuse_inside_transaction(alias, self._name)
        if applies_inline(alias):
            return 0
        deadline = clock.monotonic() + self._timeout
        rounds = current_rounds()
        try:
            confirmed = self._recent(rounds) or rounds.wait(self._timeout)
            see(alias, confirmed.up_to, deadline, self._name)
        except (ReadNotConfirmed, NodeUnavailable) as error:
            if not self._seconds:
                raise
            raise self._too_stale(rounds, error) from error
        return self._checked(rounds, confirmed)

    async def __aenter__(self) -> int:
        """Asynchronous version of __enter__()."""
        alias = propose.limits().alias
        if applies_inline(alias):
            await _refuse_async(alias, self._name)
            return 0
        deadline = clock.monotonic() + self._timeout
        rounds = await asyncio.to_thread(current_rounds)
        try:
            confirmed = self._recent(rounds) or await rounds.wait_async(self._timeout)
            await _see_async(alias, confirmed.up_to, deadline, self._name)
        except (ReadNotConfirmed, NodeUnavailable) as error:
            if not self._seconds:
                raise
            raise self._too_stale(rounds, error) from error
        return self._checked(rounds, confirmed)

    def _recent(self, rounds: ReadRounds) -> Confirmed | None:
        """Return an earlier answer if it is recent enough. Past half its lifetime, refresh it in the background."""
        age = _age(rounds.newest)
        if not self._seconds or age > self._seconds:
            return None
        if age > self._seconds / 2:
            rounds.refresh(self._timeout)
        return rounds.newest

    def _checked(self, rounds: ReadRounds, confirmed: Confirmed) -> int:
        if self._seconds and _age(confirmed) > self._seconds:
            raise self._too_stale(
                rounds,
                "getting the leader's answer and applying the entries up to it took too long. Retry, or allow more "
                "seconds",
            )
        return confirmed.up_to

    def _too_stale(self, rounds: ReadRounds, why: object) -> TooStale:
        behind = _age(rounds.newest)
        since = "never to this process" if rounds.newest is None else f"{behind:.3g} s ago"
        return TooStale(
            f"this host's database may be more than {self._seconds:g} s behind: a leader last confirmed it {since} "
            f"({why})",
            behind,
        )

    def __exit__(self, *_: object) -> None:
        """Nothing is held."""

    async def __aexit__(self, *_: object) -> None:
        """Nothing is held."""

    def __await__(self) -> Generator[Any, None, int]:
        return self.__aenter__().__await__()

    def __call__(self, function: Function) -> Function:
        """Decorate a function or coroutine function so that each call waits first."""
        if iscoroutinefunction(function):  # asgiref's version also recognizes asynchronous class-based views

            @functools.wraps(function)
            async def async_wrapper(*args: Any, **kwargs: Any) -> Any:
                await self
                return await function(*args, **kwargs)

            return async_wrapper  # type: ignore[return-value]

        @functools.wraps(function)
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            with self:
                return function(*args, **kwargs)

        return wrapper  # type: ignore[return-value]


def _age(confirmed: Confirmed | None) -> float:
    return math.inf if confirmed is None else clock.monotonic() - confirmed.as_of


@overload
def linearizable(function: Function, *, timeout: float | None = None) -> Function: ...


@overload
def linearizable(*, timeout: float | None = None) -> Barrier: ...


def linearizable(function: Function | None = None, *, timeout: float | None = None) -> Function | Barrier:
    """Make the reads that follow see everything that any host has committed so far.

    ```python
    with raftlog.linearizable():
        stock = Stock.objects.get(pk=3)

    @raftlog.linearizable  # or @raftlog.linearizable(timeout=2)
    def report(): ...
    ```

    It asks the leader for its commit index and waits until this host has applied the log up to there. Concurrent
    threads in a process share one request.

    Args:
        function: The function or coroutine function to decorate.
        timeout: Seconds to wait, by default `RAFTLOG["PROPOSAL_TIMEOUT"]`.

    Returns:
        The decorated function or, without one, an object for `with`, `async with` or `await` that gives the log index.

    Raises:
        ReadNotConfirmed: No leader confirmed the read in time, or this host's database has diverged.
        NodeUnavailable: No node is running on this host.
        InsideTransaction: Used inside `atomic()` or inside a command.
    """
    barrier = Barrier("linearizable()", propose.limits().timeout if timeout is None else timeout)
    return barrier if function is None else barrier(function)


def max_staleness(seconds: float, *, timeout: float = STALENESS_TIMEOUT) -> Barrier:
    """Make the reads that follow see everything that any host committed more than `seconds` ago.

    ```python
    with raftlog.max_staleness(5):
        offers = list(Offer.objects.all())
    ```

    Staleness is measured on this host's clock from the moment it *asked* the leader, so clock skew does not matter. All
    threads in a process share the answer, which is refreshed in the background after half that time. A read therefore
    usually costs just one small local query.

    Args:
        seconds: The maximum age of the data.
        timeout: Seconds to wait for the leader if there is no recent answer.

    Returns:
        An object to use as a decorator or with `with`, `async with` or `await`, as for `linearizable()`.

    Raises:
        TooStale: No leader answered in time. Its `behind` attribute says how many seconds ago one last did.
        InsideTransaction: Used inside `atomic()` or inside a command.
    """
    if not 0 < seconds <= propose.MAX_TIMEOUT:
        raise ValueError(f"seconds is {seconds!r}; it must be above 0 and at most {propose.MAX_TIMEOUT}")
    return Barrier("max_staleness()", timeout, seconds)


def catch_up(index: int, timeout: float = CATCH_UP_TIMEOUT) -> None:
    """Wait until this host's database has applied the log up to `index`, without contacting the leader.

    Args:
        index: A value of `raftlog.last_index()`, from any process or host.
        timeout: Seconds to wait. Pass 0 to check only once.

    Raises:
        ReadNotConfirmed: The entry was not applied in time.
        InsideTransaction: Called inside `atomic()` or inside a command.
    """
    alias = propose.limits().alias
    deadline = clock.monotonic() + timeout
    if applies_inline(alias):
        refuse_inside_transaction(alias, "catch_up()")
    else:
        see(alias, index, deadline, "catch_up()")


async def acatch_up(index: int, timeout: float = CATCH_UP_TIMEOUT) -> None:
    """Asynchronous version of `catch_up()`."""
    deadline = clock.monotonic() + timeout
    while True:
        try:
            # Wait only briefly here, because all asynchronous code shares this thread.
            await sync_to_async(catch_up)(index, min(FIRST_PAUSE, timeout))
            return
        except ReadNotConfirmed:
            if clock.monotonic() >= deadline:
                raise
        await asyncio.sleep(LAST_PAUSE)
