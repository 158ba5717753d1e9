"""Notes what a request or function has done: whether it may run again, and the last entry that it has written.

Such a request, retried function or task is called *work* here. `Effects` and `Written` are entered around it. They
stand in context variables, so they also see what asgiref's threads do for a request. Those threads may run at
once, if a view says `thread_sensitive=False`.

Rule: retries.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Self

from raftlog.exceptions import NotProposed, ProposalError


class _Scope:
    """Stands in its context variable while it is entered. An inner scope also reports to the scope around it."""

    def __init__(self, variable: ContextVar[Self | None]) -> None:
        self._variable = variable
        self.outer: Self | None = None  # the scope around this one, if any

    def __enter__(self) -> Self:
        self.outer = self._variable.get()
        self._token = self._variable.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        self._variable.reset(self._token)


class Effects(_Scope):
    """Entered around work that may be run again. The functions below change the fields, and need no lock."""

    def __init__(self, attempt: int = 1) -> None:
        super().__init__(_effects)
        # Final effects: entries committed, commands proposed, unknown outcomes. Running the work again repeats them.
        self.count = 0
        # How often the work has begun, this time included. Work that conflicted lately counts from 2.
        self.attempt = attempt
        # Whether a transaction met a conflict, even if other code has caught the exception. An outer scope does not
        # hear of it, since the work of this one is run again by itself.
        self.has_conflicted = False
        # The last failure of a proposal, even if other code has caught the exception. None: no proposal has failed.
        self.failure: ProposalError | None = None

    def note_final_effect(self) -> None:
        self.count += 1
        if self.outer is not None:
            self.outer.note_final_effect()


_effects: ContextVar[Effects | None] = ContextVar("raftlog_effects", default=None)


def current() -> Effects | None:
    """The effects of the current work; None: nothing would run this work again."""
    return _effects.get()


def note_final_effect() -> None:
    """Note a final effect: an entry was committed, a command proposed, or an outcome is unknown."""
    effects = _effects.get()
    if effects is not None:
        effects.note_final_effect()


def note_conflict() -> None:
    """Note that a transaction met a conflict."""
    effects = _effects.get()
    if effects is not None:
        effects.has_conflicted = True


def note_failure(error: BaseException) -> None:
    """Note how a proposal has failed. The current work then knows it, even if other code hides the exception."""
    effects = _effects.get()
    while effects is not None and isinstance(error, ProposalError):
        effects.failure = error
        effects = effects.outer


@contextmanager
def proposing() -> Iterator[None]:
    """Entered around the proposal of a command. It is a final effect, unless it did not enter the log."""
    try:
        yield
    except BaseException as error:
        if not isinstance(error, NotProposed):
            note_final_effect()
        note_failure(error)
        raise
    note_final_effect()


class Written(_Scope):
    """Entered around work whose last write matters later, such as a request."""

    def __init__(self) -> None:
        super().__init__(_written)
        # Index of the newest entry that the work has written; 0: none. Only note() raises it, with the lock held.
        self.index = 0
        self._lock = threading.Lock()

    def note(self, index: int) -> None:
        with self._lock:  # else a thread could put a lower index back
            self.index = max(self.index, index)
        if self.outer is not None:
            self.outer.note(index)


_written: ContextVar[Written | None] = ContextVar("raftlog_written", default=None)


def note_written(index: int) -> None:
    """Note that the current work has written the entry at `index`, by a transaction or a command."""
    written = _written.get()
    if written is None:
        written = Written()
        _written.set(written)
    written.note(index)


def last_index() -> int:
    """Index of the last entry that this context has written; 0: none.

    A context is a thread, a task of asyncio, or a request under ReadYourWrites. A transaction or command counts once it
    has returned without an error. Pass the index to `catch_up()` on another host, or in another process, to read there
    what was written here.
    """
    written = _written.get()
    return 0 if written is None else written.index
