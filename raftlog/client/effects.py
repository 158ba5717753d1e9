"""Tracks the effects of a unit of work: whether it is safe to retry, and the last entry that it wrote.

A unit of work is a request, a retried function or a task. `Effects` and `Written` are context managers around it. They
are stored in context variables, so they also see what asgiref's threads do for a request. Those threads can run
concurrently if a view passes `thread_sensitive=False`.

Rule: retries.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Self

from raftlog.exceptions import NotProposed, ProposalError


class _Scope:
    """Sets its context variable while it is entered. A nested scope also reports to the enclosing one."""

    def __init__(self, variable: ContextVar[Self | None]) -> None:
        self._variable = variable
        self.outer: Self | None = None  # the enclosing scope, if any

    def __enter__(self) -> Self:
        self.outer = self._variable.get()
        self._token = self._variable.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        self._variable.reset(self._token)


class Effects(_Scope):
    """Wraps work that may be retried. The functions below update the fields, which needs no lock."""

    def __init__(self, attempt: int = 1, can_restart: Callable[[], bool] = lambda: True) -> None:
        super().__init__(_effects)
        # Whether the work's input can be read again.
        self._can_restart = can_restart
        # Irreversible effects that a retry would repeat: committed entries, proposed commands and unknown outcomes.
        self.count = 0
        # The number of this attempt. It starts at 2 for work that conflicted recently.
        self.attempt = attempt
        # Whether a transaction conflicted, even if the exception was caught. The enclosing scope is not told, because
        # this scope does its own retries.
        self.has_conflicted = False
        # The most recent proposal failure, if any, even if the exception was caught.
        self.failure: ProposalError | None = None

    @property
    def can_retry(self) -> bool:
        """Whether the work would be run again if a transaction conflicted now."""
        return not self.count and self._can_restart()

    def note_final_effect(self) -> None:
        self.count += 1
        if self.outer is not None:
            self.outer.note_final_effect()


_effects: ContextVar[Effects | None] = ContextVar("raftlog_effects", default=None)


def current() -> Effects | None:
    """Return the effects of the current work, or None if nothing would retry it."""
    return _effects.get()


def note_final_effect() -> None:
    """Record an irreversible effect: a committed entry, a proposed command or an unknown outcome."""
    effects = _effects.get()
    if effects is not None:
        effects.note_final_effect()


def note_conflict() -> None:
    """Record that a transaction conflicted."""
    effects = _effects.get()
    if effects is not None:
        effects.has_conflicted = True


def note_failure(error: BaseException) -> None:
    """Record a proposal failure, so that the current work sees it even if other code swallows the exception."""
    effects = _effects.get()
    while effects is not None and isinstance(error, ProposalError):
        effects.failure = error
        effects = effects.outer


@contextmanager
def proposing() -> Iterator[None]:
    """Wrap the proposal of a command, which counts as irreversible unless it never reached the log."""
    try:
        yield
    except BaseException as error:
        if not isinstance(error, NotProposed):
            note_final_effect()
        note_failure(error)
        raise
    note_final_effect()


class Written(_Scope):
    """Wraps work whose last write matters later, such as a request."""

    def __init__(self) -> None:
        super().__init__(_written)
        # The index of the newest entry that the work wrote, or 0. Only note() changes it, with the lock held.
        self.index = 0
        self._lock = threading.Lock()

    def note(self, index: int) -> None:
        with self._lock:  # otherwise a racing thread could restore a lower index
            self.index = max(self.index, index)
        if self.outer is not None:
            self.outer.note(index)


_written: ContextVar[Written | None] = ContextVar("raftlog_written", default=None)


def note_written(index: int) -> None:
    """Record that the current work wrote the entry at `index`, as a transaction or a command."""
    written = _written.get()
    if written is None:
        written = Written()
        _written.set(written)
    written.note(index)


def last_index() -> int:
    """Return the log index of the last write in the current context, or 0 if there was none.

    The context is the thread, the asyncio task or, under `ReadYourWrites`, the request. A transaction or command counts
    once it has returned successfully. Pass the index to `catch_up()` to see the write in another process or host.
    """
    written = _written.get()
    return 0 if written is None else written.index
