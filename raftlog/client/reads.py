"""linearizable(), max_staleness() and catch_up() wait until this host's database is new enough for the next query.

They promise a state as of the moment when they are entered. Later queries through this thread's connection to the
replicated alias see that state or a newer one. Asynchronous code has a form of each.

In test databases entries are applied inline. There is then nothing to wait for. A Barrier never changes, so threads
may share one with no lock.
"""

from __future__ import annotations

import asyncio
import functools
import math
from collections.abc import Callable, Generator
from typing import Any, Final, TypeVar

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

FIRST_PAUSE: Final = 0.001  # seconds between two looks at the applied index; doubled up to LAST_PAUSE
LAST_PAUSE: Final = 0.02
STALENESS_TIMEOUT: Final = 1.0  # seconds that max_staleness() waits for a newer answer
CATCH_UP_TIMEOUT: Final = 2.0

Function = TypeVar("Function", bound=Callable[..., Any])


# The state that a thread's own connection sees


def refuse_inside_transaction(alias: str, what: str) -> None:
    """Raises InsideTransaction: an open transaction goes on reading its old snapshot (rule: contrib apps)."""
    if is_applying():
        raise InsideTransaction(
            f"{what}: a command or hook that is being applied reads the state at its own place in the log. It cannot "
            "wait for later entries. Read without this call"
        )
    connection = connections[alias]
    inside = is_inside_transaction(connection) if applies_inline(alias) else connection.in_atomic_block
    # Without autocommit, the driver begins a transaction before any query.
    begins_by_itself = connection.connection is not None and not (connection.in_atomic_block or connection.autocommit)
    if inside or begins_by_itself:
        raise InsideTransaction(
            f"{what}: this thread has an open transaction on DATABASES[{alias!r}], which goes on reading its old "
            "snapshot. Call it before the atomic block. If ATOMIC_REQUESTS is on, mark the view with "
            "@transaction.non_atomic_requests"
        )


def applies_inline(alias: str) -> bool:
    """Whether entries are applied by the connection that makes them, as in test databases."""
    return log_for(alias).holds_write_lock


def applied_here(alias: str) -> int:
    """The applied index that this thread's next query sees; 0: there is no database yet."""
    port_of(connections[alias]).fetch_open_results()
    return int(_applied_row(alias, "applied_index") or 0)


def cluster_here() -> str:
    """Id of the cluster whose log this host's database holds; "": not known, or entries are applied inline."""
    alias = propose.limits().alias
    return "" if applies_inline(alias) else str(_applied_row(alias, "cluster_id") or "")


def _applied_row(alias: str, column: str) -> Any:
    """The column's value. None: there is no database yet."""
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
                f"{what}: through this thread's connection DATABASES[{alias!r}] is at entry {applied}, before {index}. "
                "This host's node may be behind or down. Or the connection has an unfinished query (.iterator()), or "
                "leads to another database than the node's"
            )
        clock.sleep(min(pause, max(deadline - clock.monotonic(), 0)))
        pause = min(2 * pause, LAST_PAUSE)


_see_async = sync_to_async(see, thread_sensitive=True)
_refuse_async = sync_to_async(refuse_inside_transaction, thread_sensitive=True)


class Barrier:
    """Waits until reads have the guarantee. Use it by `with`, `async with` or `await`, or as a decorator.

    Args:
        name: for messages.
        timeout: seconds to wait for a leader's answer.
        seconds: how old that answer may be. 0: it must be newer than this call.
    """

    def __init__(self, name: str, timeout: float, seconds: float = 0.0) -> None:
        if not 0 < timeout <= propose.MAX_TIMEOUT:
            raise ValueError(f"timeout is {timeout!r}; it must be above 0 and at most {propose.MAX_TIMEOUT} seconds")
        self._name = name
        self._timeout = timeout
        self._seconds = seconds

    @forks.using_node
    def __enter__(self) -> int:
        """Returns the index that is visible now."""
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
        """As __enter__(), without blocking the event loop."""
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
        """An earlier answer that is young enough. It is renewed in the background from half of its time on."""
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
                "the leader's answer, and applying the entries that it named, took too long. Try again, or allow more "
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
        """Decorate a function or coroutine function: each call waits first."""
        if iscoroutinefunction(function):  # asgiref's knows asynchronous class-based views too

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


def linearizable(function: Callable[..., Any] | None = None, *, timeout: float | None = None) -> Any:
    """Reads after this see everything that any host had committed before it.

        with raftlog.linearizable():
            stock = Stock.objects.get(pk=3)

        @raftlog.linearizable            # or @raftlog.linearizable(timeout=2); coroutine functions too
        def report(): ...

    A leader confirms the read through this host's node, and this host's database applies up to there. Threads of a
    process that ask at once share the question. `as` gives the index that was reached. Thread-safe.

    Args:
        timeout: seconds, RAFTLOG["PROPOSAL_TIMEOUT"] by default.

    Raises:
        ReadNotConfirmed: no leader confirmed it in time, or this host's node has diverged and serves no such reads.
        NodeUnavailable: no node runs on this host.
        InsideTransaction: this thread has an open transaction of the alias, or is applying an entry.
    """
    barrier = Barrier("linearizable()", propose.limits().timeout if timeout is None else timeout)
    return barrier if function is None else barrier(function)


def max_staleness(seconds: float, *, timeout: float = STALENESS_TIMEOUT) -> Barrier:
    """Reads after this see everything that any host had committed up to `seconds` before it.

        with raftlog.max_staleness(5):
            offers = list(Offer.objects.all())

    A context manager and a decorator, as linearizable(). The age counts from the moment when this host *asked* the
    leader. This host's own clock measures it, so no clocks of two hosts are compared.

    One answer serves all threads of a process until it is too old. From half of that time on it is renewed in the
    background. So a read costs one small query of this host's database.

    Args:
        seconds: how old the state may be at most.
        timeout: seconds to wait for an answer if none is young enough.

    Raises:
        TooStale: no leader has answered within that time. `behind` says how long ago one did.
        InsideTransaction: as linearizable().
    """
    if not 0 < seconds <= propose.MAX_TIMEOUT:
        raise ValueError(f"seconds is {seconds!r}; it must be above 0 and at most {propose.MAX_TIMEOUT}")
    return Barrier("max_staleness()", timeout, seconds)


# By these names asynchronous code looks for them: `async with raftlog.alinearizable():`.
alinearizable = linearizable
amax_staleness = max_staleness


def catch_up(index: int, timeout: float = CATCH_UP_TIMEOUT) -> None:
    """Wait until this host's database has applied the entry at `index` (raftlog.last_index(), of any process or host).

    This looks at this host's database only.

    Raises:
        ReadNotConfirmed: it has not within `timeout` seconds (0: look once).
        InsideTransaction: as linearizable().
    """
    alias = propose.limits().alias
    deadline = clock.monotonic() + timeout
    if applies_inline(alias):
        refuse_inside_transaction(alias, "catch_up()")
    else:
        see(alias, index, deadline, "catch_up()")


async def acatch_up(index: int, timeout: float = CATCH_UP_TIMEOUT) -> None:
    """As catch_up(), for asynchronous code."""
    deadline = clock.monotonic() + timeout
    while True:
        try:
            # The pause is short, since all asynchronous code shares the thread in which this waits.
            await sync_to_async(catch_up)(index, min(FIRST_PAUSE, timeout))
            return
        except ReadNotConfirmed:
            if clock.monotonic() >= deadline:
                raise
        await asyncio.sleep(LAST_PAUSE)
