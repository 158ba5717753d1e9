"""Elections choose the one process of a cluster that runs a function: docs/howto/leader.md.

An election is a lock of raftlog.contrib.locks. The process that holds the lock leads. That process need not be on the
host of Raft's leader.
"""

from __future__ import annotations

import atexit
import functools
import logging
import os
import threading
from collections.abc import Callable
from typing import Any, Final

from asgiref.sync import iscoroutinefunction

import raftlog
from raftlog.contrib.locks.exceptions import LockLost, LockNotAcquired
from raftlog.contrib.locks.fence import Fence
from raftlog.exceptions import NotProposed, OutcomeUnknown
from raftlog.log_fields import log_fields

logger = logging.getLogger("raftlog.leader")

DEFAULT_NAME: Final = "leader"
DEFAULT_TTL: Final = 15.0  # seconds after which another process may lead if this one dies

Function = Callable[..., Any]


def lock_name(name: str) -> str:
    """The lock behind an election."""
    return f"leader:{name}"


class Election:
    """One election, as this process takes part in it. Thread-safe. election() finds it by name."""

    def __init__(self, name: str, ttl: float) -> None:
        self.name = name
        self.ttl = ttl
        # Held by stand() and resign(), which change `_fence`. Other methods only read it.
        self._guard = threading.RLock()
        # The fence of the last win, which may be lost by now. None: this process did not win, or has resigned.
        self._fence: Fence | None = None

    def __repr__(self) -> str:
        return f"<Election {self.name!r}, {'won' if self.is_won else 'not won'}>"

    @property
    def is_won(self) -> bool:
        """Whether this process surely leads now. It only compares two numbers."""
        fence = self._fence
        return fence is not None and fence.is_valid

    def stand(self) -> Fence | None:
        """Lead, if no other process does, without waiting. Returns the fence; None: this process does not lead.

        Without a majority nobody can win. Raises InsideTransaction, LockError.
        """
        from raftlog.contrib.locks import acquire, api

        with self._guard:
            if self.is_won:
                return self._fence
            self.resign()
            try:
                self._fence = api.take(acquire.Wanted(lock_name(self.name), self.ttl, wait=0))
            except LockNotAcquired:
                return None
            except (NotProposed, OutcomeUnknown) as error:
                logger.info("this process cannot stand in the election %r now: %s", self.name, error)
                return None
            _log_lead(self.name, self._fence)
            return self._fence

    def resign(self) -> None:
        """Let another process lead."""
        from raftlog.contrib.locks import api

        with self._guard:
            fence, self._fence = self._fence, None
            if fence is not None and fence.is_mine:
                api.release(fence)


# The elections of this process, by name. election() adds them, in any thread. A forked child begins without any.
_elections: dict[str, Election] = {}
os.register_at_fork(after_in_child=_elections.clear)


@atexit.register
def resign_all() -> None:
    for each in list(_elections.values()):
        each.resign()


def election(name: str = DEFAULT_NAME, ttl: float = DEFAULT_TTL) -> Election:
    """This process's part in the election `name`. The `ttl` of the first call counts."""
    return _elections.setdefault(name, Election(name, ttl))


def only_on_leader(function: Function | None = None, /, *, name: str = DEFAULT_NAME, ttl: float = DEFAULT_TTL) -> Any:
    """For functions that every process calls at intervals: they run only in the process that leads.

    The first process that calls one leads, for as long as it lives. In all other processes a call returns None at
    once. All functions with the same `name` have the same leader.

    A call that runs while the lead is lost is not ended. If its work must not be done twice, check
    `election(name).is_won` or the fence in between: docs/howto/leader.md. Raises TypeError for a coroutine function.
    """

    def decorate(function: Function) -> Function:
        if iscoroutinefunction(function):
            raise TypeError(
                f"{getattr(function, '__qualname__', function)} is a coroutine function: decorate what sync_to_async() "
                "calls, or hold `async with raftlog.alock(…)`"
            )

        @functools.wraps(function)
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            return None if election(name, ttl).stand() is None else function(*args, **kwargs)

        return wrapper

    return decorate if function is None else decorate(function)


def run(main: Callable[[Fence], Any], *, name: str = DEFAULT_NAME, ttl: float = DEFAULT_TTL) -> Any:
    """Wait until this process leads, and call `main(fence)`. Returns its result.

    `main` calls `fence.check()` before each piece of work. Once the lead is lost, that raises LockLost: this function
    waits to lead again, and calls `main` anew. Any other exception gives up the lead, and is raised.
    """
    while True:
        has_ended, result = False, None
        try:
            with raftlog.lock(lock_name(name), ttl=ttl) as fence:
                _log_lead(name, fence)
                result = main(fence)
                has_ended = True
        except LockLost as error:
            logger.warning(
                "this process does not lead %r any more: %s. If this happens often, raise its ttl",
                name,
                error,
                extra=log_fields("leadership_lost", about=name, reason=str(error)),
            )
        if has_ended:
            return result


def _log_lead(name: str, fence: Fence) -> None:
    logger.info("this process leads %r (token %d)", name, fence.token, extra=log_fields("leadership_won", about=name))
