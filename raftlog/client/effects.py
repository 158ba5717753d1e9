"""Tracks the effects of a unit of work, to decide whether it is safe to retry.

A unit of work is a request, a retried function or a task. `Effects` is a context manager around the work. The object is
stored in a context variable, and so also sees what asgiref's threads do for a request. Those threads can run
concurrently if a view passes `thread_sensitive=False`.

Rule: retries.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final, Self

from raftlog.client.handling import Retry, handling_of, is_retried, is_unavailable
from raftlog.exceptions import OutcomeUnknown
from raftlog.exceptions.base import NotInLog
from raftlog.exceptions.database import ReadNotConfirmed, TransactionConflict

ATTEMPTS: Final = 10
SHORT_TIMEOUT: Final = 0.5  # seconds


@dataclass
class AttemptHistory:
    """What the attempts at one unit of work pass on to the next one."""

    # Which transaction of an attempt conflicted last, counted from 1.
    conflicted_transaction: int | None = None


class Restart(BaseException):
    """Ends an attempt that has conflicted, before it does something that would rule out the retry.

    Like KeyboardInterrupt, this is not an Exception, because the code on the way out has already caught an Exception.
    """

    def __init__(self, effects: Effects) -> None:
        self.effects = effects


class Effects:
    """Wraps one attempt at some work. The functions below update the fields, which needs no lock."""

    def __init__(self, attempt: int = 1, history: AttemptHistory | None = None, *, can_restart: bool = True) -> None:
        self.outer: Effects | None = None  # the enclosing scope, if any, to which this one also reports
        self._can_restart = can_restart
        # Irreversible effects that a retry would repeat: committed entries, proposed commands and unknown outcomes.
        self.count = 0
        self.attempt = attempt  # counted from 1
        self.transactions = 0  # how many the work has begun
        self.history = history or AttemptHistory()
        # Whether a transaction conflicted, even if the exception was caught. The enclosing scope is not told, because
        # this scope does its own retries.
        self.has_conflicted = False
        # On SQLite, the model instances that got an auto-increment key (new_instances.py).
        self.inserted: list[Any] = []
        # The most recent failure of a proposal or a read, if any, even if the exception was caught.
        self.failure: BaseException | None = None
        # Whether that failure, or an earlier one, may have taken effect.
        self.has_unknown_outcome = False
        # Returns whether the cluster is known to be unavailable, so that a long wait for it would be in vain.
        self.expects_outage: Callable[[], bool] = lambda: False

    def __enter__(self) -> Self:
        self.outer = _effects.get()
        self._token = _effects.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        _effects.reset(self._token)
        self._can_restart = False  # an asyncio task that the work has started may outlive the work
        self.expects_outage = lambda: False

    def record_failure(self, error: BaseException) -> None:
        self.failure = error
        self.has_unknown_outcome |= handling_of(error).retry is Retry.CHECK_FIRST

    @property
    def can_retry(self) -> bool:
        """Whether the work would be run again if a transaction conflicted now."""
        return not self.count and self._can_restart

    @property
    def must_retry(self) -> bool:
        """Whether the work has met a conflict, even if it caught the exception, and will be run again."""
        return self.has_conflicted and self.can_retry and self.attempt < ATTEMPTS

    @property
    def retries_under_lock(self) -> bool:
        """Whether the newest transaction is the one that conflicted in the last attempt, and needs the write lock."""
        is_the_same = self.history.conflicted_transaction in (None, self.transactions)
        return self.can_retry and self.attempt > 1 and is_the_same


_effects: ContextVar[Effects | None] = ContextVar("raftlog_effects", default=None)


def current() -> Effects | None:
    """Return the effects of the current work, or None outside any."""
    return _effects.get()


def _enclosing() -> Iterator[Effects]:
    """Yield the effects of the current work, and then of each enclosing one."""
    effects = _effects.get()
    while effects is not None:
        yield effects
        effects = effects.outer


def timeout(usual: float) -> float:
    """Return the seconds for which the current work waits for the cluster."""
    return min(usual, SHORT_TIMEOUT) if any(effects.expects_outage() for effects in _enclosing()) else usual


def note_final_effect() -> None:
    """Record an irreversible effect: a committed entry, a proposed command or an unknown outcome."""
    for effects in _enclosing():
        effects.count += 1


def to_retry() -> Effects | None:
    """Return the current work, or an enclosing one, that must be retried."""
    return next((effects for effects in _enclosing() if effects.must_retry), None)


def restart_if_conflicted() -> None:
    """Raise Restart if the current work, or an enclosing one, must be retried. Call this before a write."""
    if (effects := to_retry()) is not None:
        raise Restart(effects)


def note_conflict() -> None:
    """Record that a transaction conflicted."""
    effects = _effects.get()
    if effects is not None:
        effects.has_conflicted = True
        effects.history.conflicted_transaction = effects.transactions


def note_error(error: Exception) -> None:
    """Record an error if it is a conflict. The thread that aborted the transaction may not be the work's own."""
    if is_retried(error):
        note_conflict()
        note_failure(error)


def note_retry() -> None:
    """Record that work is run again, so that the conflict of its last attempt does not explain a later response."""
    for effects in _enclosing():
        if effects.failure is not None and is_retried(effects.failure):
            effects.failure = None


@contextmanager
def own_retries() -> Iterator[None]:
    """Wrap code that retries its conflicts itself.

    They count for the current work only if that code finally raises one.
    """
    effects = _effects.get() or Effects()
    before = effects.has_conflicted, effects.history.conflicted_transaction
    try:
        yield
    except TransactionConflict:
        before = True, effects.transactions
        raise
    finally:
        effects.has_conflicted, effects.history.conflicted_transaction = before


def note_failure(error: BaseException) -> None:
    """Record a failed proposal or read, so that the current work knows even if other code swallows the exception."""
    if isinstance(error, NotInLog | OutcomeUnknown) or is_unavailable(error):
        for effects in _enclosing():
            effects.record_failure(error)


def note_server_down(error: Exception) -> None:
    """Record that this host's database server is unavailable. The application still gets the driver's `error`."""
    failure = ReadNotConfirmed(f"this host's database server is unavailable: {str(error).strip()}")
    failure.__cause__ = error
    note_failure(failure)


@contextmanager
def proposing() -> Iterator[None]:
    """Wrap the proposal of a command, which counts as irreversible unless it never reached the log."""
    restart_if_conflicted()
    try:
        yield
    except BaseException as error:
        if not isinstance(error, NotInLog):
            note_final_effect()
        note_failure(error)
        raise
    note_final_effect()
