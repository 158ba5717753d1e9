"""Runs a function in only one of the application's processes, which they elect among themselves.

An election is a lock from raftlog.contrib.locks, and the process that holds the lock is the winner. This is unrelated
to the Raft leader, which may be on another host.
"""

import atexit
import functools
import logging
import threading
from collections.abc import Callable
from datetime import timedelta
from typing import Final, overload

from asgiref.sync import iscoroutinefunction

from raftlog.contrib.locks import lock
from raftlog.contrib.locks.lease import Lease
from raftlog.exceptions import (
    CommandNotSupported,
    LockLost,
    LockNotAcquired,
    NotProposed,
    OutcomeUnknown,
    PayloadTooLarge,
    SessionExpired,
)
from raftlog.utils import forks
from raftlog.utils.durations import in_seconds
from raftlog.utils.log_fields import log_fields

__all__ = ["Election", "election", "run", "singleton"]

logger = logging.getLogger("raftlog.singleton")

DEFAULT_NAME: Final = "default"
DEFAULT_TTL: Final = 15.0  # seconds until another process can take over if the winner dies


def lock_name(name: str) -> str:
    """Return the name of the lock behind an election."""
    return f"singleton:{name}"


class Election:
    """This process's part in one election, as returned by `election()`. Thread-safe."""

    def __init__(self, name: str, ttl: float) -> None:
        self.name = name
        self.ttl = ttl
        # Held by campaign() and resign(), which change `_lease`. Other methods only read that field.
        self._guard = threading.RLock()
        # The lease from the last win, which may have been lost since. None if this process did not win or resigned.
        self._lease: Lease | None = None

    def __repr__(self) -> str:
        return f"<Election {self.name!r}, {'won' if self.is_won else 'not won'}>"

    @property
    def is_won(self) -> bool:
        """Whether this process is certain to be the winner right now. This check does no I/O."""
        lease = self._lease
        return lease is not None and lease.is_valid

    def campaign(self) -> Lease | None:
        """Become the winner if there is none, without waiting for the current one to resign.

        Returns:
            The lock's lease, or None if another process is the winner or the cluster has no quorum.

        Raises:
            InsideTransaction: Called inside `atomic()` or inside a command.
        """
        from raftlog.contrib.locks import acquire, api

        with self._guard:
            if self.is_won:
                return self._lease
            self.resign()
            try:
                self._lease = api.take(acquire.Wanted(lock_name(self.name), self.ttl, timeout=0))
            except LockNotAcquired:
                return None
            except SessionExpired:  # unlike other unknown outcomes, this is not an outage
                raise
            except (NotProposed, CommandNotSupported, PayloadTooLarge, OutcomeUnknown) as error:
                logger.info("this process cannot take part in the election %r right now: %s", self.name, error)
                return None
            _log_win(self.name, self._lease)
            return self._lease

    def resign(self) -> None:
        """Step down, so that another process can become the winner."""
        from raftlog.contrib.locks import api

        with self._guard:
            lease, self._lease = self._lease, None
            if lease is not None and lease.is_mine:
                api.release(lease)


# This process's elections by name. election() adds them from any thread. A forked child starts with none.
_elections: dict[str, Election] = {}
forks.in_child(_elections.clear)


@atexit.register
def resign_all() -> None:
    for each in list(_elections.values()):
        each.resign()


def election(name: str = DEFAULT_NAME, *, ttl: float | timedelta = DEFAULT_TTL) -> Election:
    """Return this process's `Election` called `name`. Only the `ttl` (in seconds) of the first call is used."""
    return _elections.setdefault(name, Election(name, in_seconds(ttl)))


@overload
def singleton[**P, R](function: Callable[P, R], /) -> Callable[P, R | None]: ...


@overload
def singleton[**P, R](
    *, name: str = DEFAULT_NAME, ttl: float | timedelta = DEFAULT_TTL
) -> Callable[[Callable[P, R]], Callable[P, R | None]]: ...


def singleton[**P, R](
    function: Callable[P, R] | None = None, /, *, name: str = DEFAULT_NAME, ttl: float | timedelta = DEFAULT_TTL
) -> Callable[..., object]:
    """Decorate a function that every process calls periodically, so that it runs in only one of them.

    The first process to call the function becomes the winner for as long as that process lives. A running call is not
    interrupted if another process takes over, so check `election(name).is_won` between steps that must not be done
    twice. Requires `raftlog.contrib.locks` in `INSTALLED_APPS`.

    Args:
        function: The function to decorate.
        name: The name of the election. Functions with the same name have the same winner.
        ttl: Seconds until another process can take over if the winner dies.

    Returns:
        A function that returns the original's result in the winner, and None in every other process.

    Raises:
        TypeError: `function` is a coroutine function.
        InsideTransaction: The function was called inside `atomic()` in a process that is not yet the winner.
    """

    def decorate(function: Callable[P, R]) -> Callable[P, R | None]:
        if iscoroutinefunction(function):
            raise TypeError(
                f"{getattr(function, '__qualname__', function)} is a coroutine function. Decorate a synchronous "
                "function and call it through sync_to_async(), or use `async with lock(…)`"
            )

        @functools.wraps(function)
        def wrapper(*args: P.args, **kwargs: P.kwargs) -> R | None:
            return None if election(name, ttl=ttl).campaign() is None else function(*args, **kwargs)

        return wrapper

    return decorate if function is None else decorate(function)


def run[R](main: Callable[[Lease], R], *, name: str = DEFAULT_NAME, ttl: float | timedelta = DEFAULT_TTL) -> R:
    """Wait until this process is the winner, then call `main(lease)` and return its result.

    `main` should call `lease.check()` before each piece of work. If that check raises `LockLost`, this function waits
    to become the winner again and restarts `main`. Any other exception releases the lock and propagates.

    Args:
        main: The work to do as the winner.
        name: The name of the election.
        ttl: Seconds until another process can take over if the winner dies.
    """
    results: list[R] = []  # kept even if the lock turns out to be lost after main() has returned
    while not results:
        try:
            with lock(lock_name(name), ttl=ttl) as lease:
                _log_win(name, lease)
                results.append(main(lease))
        except LockLost as error:
            logger.warning(
                "this process no longer runs the singleton %r: %s. If this happens often, raise its ttl",
                name,
                error,
                extra=log_fields("singleton_lost", about=name, reason=str(error)),
            )
    return results[0]


def _log_win(name: str, lease: Lease) -> None:
    logger.info(
        "this process runs the singleton %r (token %d)",
        name,
        lease.token,
        extra=log_fields("singleton_won", about=name),
    )
