"""linearizable() and max_staleness() choose how recent the reads of one block must be (rule: fresh reads).

On entry they wait until this host's database is recent enough. Their limit also replaces
RAFTLOG["MAX_STALENESS"] for the statements in the block (client/freshness.py).

Test databases apply entries inline, so there is nothing to wait for. A Barrier is immutable and therefore thread-safe.
"""

import asyncio
import contextlib
import functools
import math
from collections.abc import Callable, Generator
from datetime import timedelta
from typing import Any, Final, overload

from asgiref.sync import iscoroutinefunction, sync_to_async
from django.db import connections
from django.db.utils import DatabaseError

from raftlog.apply.introspection import is_inside_transaction
from raftlog.apply.metadata.applied import CURRENT_ROW
from raftlog.apply.port import port_of
from raftlog.client import propose
from raftlog.client.in_command import in_command
from raftlog.client.node_log import log_for
from raftlog.client.read_rounds import current_rounds, not_confirmed
from raftlog.client.waits import Wait, WaitEvent
from raftlog.conf import current_settings
from raftlog.conf.aliases import non_atomic_decorator
from raftlog.exceptions import InsideTransaction
from raftlog.exceptions.database import ReadNotConfirmed
from raftlog.utils import clock, forks, staleness
from raftlog.utils.blocks import refuse_generator
from raftlog.utils.durations import in_seconds

FIRST_PAUSE: Final = 0.001  # seconds between polls of the applied index, doubling up to LAST_PAUSE
LAST_PAUSE: Final = 0.02
STALENESS_TIMEOUT: Final = 1.0  # seconds that max_staleness() waits for a newer answer


# The state that a thread's own connection sees


def refuse_inside_transaction(alias: str, what: str) -> None:
    """Raise InsideTransaction in a transaction that keeps reading its old snapshot (rule: contrib apps)."""
    if in_command.get():
        raise InsideTransaction(
            f"{what}: a command already sees every commit, and cannot wait for later ones. Remove this call"
        )
    connection = connections[alias]
    inside = is_inside_transaction(connection) if log_for(alias).is_inline else connection.in_atomic_block
    # Without autocommit, the driver begins a transaction before any query.
    begins_by_itself = connection.connection is not None and not (connection.in_atomic_block or connection.autocommit)
    if (inside or begins_by_itself) and port_of(connection).may_have_snapshot():
        raise InsideTransaction(
            f"{what}: this thread has an open transaction on DATABASES[{alias!r}], which keeps reading its old "
            "snapshot. Call it before the atomic block. If ATOMIC_REQUESTS is on, mark the view with "
            f"{non_atomic_decorator(alias)}"
        )


@staleness.local_reads()
def applied_here(alias: str) -> int:
    """Return the applied index that this thread's next query sees, or 0 if there is no database yet."""
    port_of(connections[alias]).fetch_open_results()
    try:
        with connections[alias].cursor() as cursor:
            cursor.execute(f"SELECT applied_index FROM raftlog_appliedindex {CURRENT_ROW}")
            row = cursor.fetchone()
    except DatabaseError:
        return 0
    return int(row[0]) if row else 0


def see(alias: str, index: int, deadline: float, what: str) -> None:
    """Wait until this thread's connection sees the entry at `index`. Raises ReadNotConfirmed."""
    pause = FIRST_PAUSE
    while (applied := applied_here(alias)) < index:
        if clock.monotonic() >= deadline:
            raise not_confirmed(
                f"{what}: this thread's connection to DATABASES[{alias!r}] is at entry {applied}, before {index}. "
                "The local node may be lagging or down, or the connection may have an unfinished query (.iterator()) "
                "or point to a different database than the node's"
            )
        with Wait(WaitEvent.APPLY):
            clock.sleep(min(pause, max(deadline - clock.monotonic(), 0)))
        pause = min(2 * pause, LAST_PAUSE)


def _fetch_open_results(alias: str) -> None:
    """Fetch the rest of the results that are open on this thread's connection.

    An unfinished query would keep this thread's connection on an old snapshot.
    """
    port_of(connections[alias]).fetch_open_results()


@forks.using_node
def catch_up_if_possible() -> None:
    """Wait briefly for this host to be up to date, before local reads that must also work during an outage."""
    if not log_for(current_settings().database).is_inline:
        with contextlib.suppress(ReadNotConfirmed):
            current_rounds().confirm(0.0, STALENESS_TIMEOUT)


class Barrier(contextlib.ContextDecorator):
    """Waits until reads have the guarantee. Use it with `with`, `async with` or `await`, or as a decorator.

    Args:
        name: The name to use in error messages.
        timeout: Seconds to wait for a leader's answer.
        seconds: The maximum age of that answer. If 0, the answer must be newer than this call.
    """

    def __init__(self, name: str, timeout: float, seconds: float = 0.0) -> None:
        if not 0 < timeout <= propose.MAX_TIMEOUT:
            raise ValueError(f"timeout is {timeout!r}; it must be above 0 and at most {propose.MAX_TIMEOUT} seconds")
        self._name = name
        self._timeout = timeout
        self._seconds = seconds

    def __enter__(self) -> None:
        if self._seconds < math.inf:
            self._wait()
        staleness.enter(self._seconds)

    async def __aenter__(self) -> None:
        await self
        staleness.enter(self._seconds)

    def __exit__(self, *_: object) -> None:
        staleness.leave()

    async def __aexit__(self, *_: object) -> None:
        staleness.leave()

    def __await__(self) -> Generator[Any]:
        return self._wait_async().__await__()

    @forks.using_node
    def _wait(self) -> None:
        alias = current_settings().database
        refuse_inside_transaction(alias, self._name)
        if log_for(alias).is_inline:
            return
        rounds = current_rounds()
        try:
            rounds.confirm(self._seconds, self._timeout)
            _fetch_open_results(alias)
        except ReadNotConfirmed as error:
            if not self._seconds:
                raise
            raise rounds.too_stale(self._seconds, error) from error

    async def _wait_async(self) -> None:
        """Wait until reads have the guarantee, like _wait().

        While the leader answers, this does not block the thread that all synchronous code shares.
        """
        if self._seconds == math.inf:
            return
        alias = current_settings().database
        await sync_to_async(refuse_inside_transaction)(alias, self._name)
        if log_for(alias).is_inline:
            return
        rounds = await asyncio.to_thread(current_rounds)
        try:
            if rounds.recent(self._seconds, self._timeout) is None:
                await rounds.wait_async(self._timeout)
            await sync_to_async(_fetch_open_results)(alias)
        except ReadNotConfirmed as error:
            if not self._seconds:
                raise
            raise rounds.too_stale(self._seconds, error) from error

    def __call__[Function: Callable[..., Any]](self, function: Function) -> Function:
        """Decorate a function or coroutine function so that each call runs in such a block."""
        refuse_generator(self._name, function)
        if iscoroutinefunction(function):  # asgiref's version also recognizes asynchronous class-based views

            @functools.wraps(function)
            async def async_wrapper(*args: Any, **kwargs: Any) -> Any:
                async with self:
                    return await function(*args, **kwargs)

            return async_wrapper  # type: ignore[return-value]

        return super().__call__(function)


@overload
def linearizable[Function: Callable[..., Any]](
    function: Function, *, timeout: float | timedelta | None = None
) -> Function: ...


@overload
def linearizable(*, timeout: float | timedelta | None = None) -> Barrier: ...


def linearizable[Function: Callable[..., Any]](
    function: Function | None = None, *, timeout: float | timedelta | None = None
) -> Function | Barrier:
    """Make the reads that follow see everything that any host has committed so far.

    ```python
    with raftlog.linearizable():
        stock = Stock.objects.get(pk=3)
    ```

    It is also a decorator:

    ```python
    @raftlog.linearizable  # or @raftlog.linearizable(timeout=2)
    def report(): ...
    ```

    Every query does that by default, but may rely on a lease, and therefore on the rates of the hosts' clocks.
    `linearizable` always asks the leader. Use it if you cannot trust the clocks, or on a site that sets
    `RAFTLOG["MAX_STALENESS"]`.

    Args:
        function: The function or coroutine function to decorate.
        timeout: Seconds to wait, by default `RAFTLOG["PROPOSAL_TIMEOUT"]`.

    Returns:
        The decorated function or, without one, an object for `with`, `async with` or `await`.

    Raises:
        ReadNotConfirmed: No node or leader confirmed the read in time, or this host's database has diverged.
        InsideTransaction: Used in a transaction that has already run a query, or inside a command.
    """
    barrier = Barrier("linearizable()", current_settings().proposal_timeout if timeout is None else in_seconds(timeout))
    return barrier if function is None else barrier(function)


def max_staleness(seconds: float | timedelta, *, timeout: float | timedelta = STALENESS_TIMEOUT) -> Barrier:
    """Let the reads in a block be up to `seconds` old, so that they need not wait for the leader.

    ```python
    with raftlog.max_staleness(5):
        offers = list(Offer.objects.all())
    ```

    The limit also applies to transactions and connections that begin in the block. Staleness is measured on this host's
    clock from the moment this host *asked* the leader, so clock skew does not matter. All threads in a process share
    the answer, which is refreshed in the background after half that time.

    Args:
        seconds: The maximum age of the data. With `math.inf`, reads need neither a leader nor this host's node.
        timeout: Seconds to wait for the leader at the start of the block, if there is no recent answer.

    Returns:
        An object to use as a decorator or with `with` or `async with`.

    Raises:
        TooStale: No leader answered in time. The exception's `behind` attribute says how many seconds ago one last did.
        InsideTransaction: A finite limit was used in a transaction that has already run a query, or inside a command.
    """
    seconds = in_seconds(seconds)
    if not seconds > 0:
        raise ValueError(f"seconds is {seconds!r}; it must be above 0. For fresh reads, use linearizable()")
    return Barrier("max_staleness()", in_seconds(timeout), seconds)
