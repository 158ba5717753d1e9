"""The actor of the current thread or task, which its commands and transactions carry into the log."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, Protocol

from raftlog.apply.transactions.write_set import MAX_REQUEST_ID, MAX_USER, Actor
from raftlog.utils.blocks import block

__all__ = [
    "Actor",
    "LazyActor",
    "acting_as",
    "activate",
    "actor",
    "current_actor",
    "load_user",
    "needs_user",
]


class LazyActor(Protocol):
    """The actor of a request, whose user is only looked up if the request writes."""

    def needs_user(self) -> bool:
        """Return whether get() would lack a user that load_user() may find."""

    def load_user(self) -> None:
        """Look up the user, which may query any database."""

    def get(self) -> Actor:
        """Return what is known without a query."""


_current: Final[ContextVar[Actor | LazyActor | None]] = ContextVar("raftlog_actor", default=None)


def current_actor() -> Actor | None:
    """Return the actor, or None if there is none. This never runs a query, so a commit may call it."""
    found = _current.get()
    return found if found is None or isinstance(found, Actor) else found.get()


def needs_user() -> bool:
    """Return whether the current actor has a user that load_user() has yet to look up."""
    found = _current.get()
    return found is not None and not isinstance(found, Actor) and found.needs_user()


def load_user() -> None:
    """Look up the current actor's user, if that is still needed. In an event loop this does nothing.

    Call this before a write, where the application could run a query itself.
    """
    found = _current.get()
    if found is not None and not isinstance(found, Actor) and found.needs_user() and not _is_in_event_loop():
        found.load_user()


def _is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def activate(new: Actor | None) -> None:
    """Set the current actor. Call this in a new contextvars.Context, so that nothing has to be restored."""
    _current.set(new)


@contextmanager
def acting_as(new: Actor | LazyActor) -> Iterator[None]:
    with _current.set(new):
        yield


@block
def actor(user: Any = None, request_id: str = "") -> Iterator[None]:
    """Record who is responsible for the commands and the transactions of a block.

    ```python
    with raftlog.actor(user=order.customer, request_id=f"import-{batch.pk}"):
        confirm.propose(order_id=order.pk)
    ```

    Use this block in tasks and scripts, in synchronous or asynchronous code. For requests, use `ActorMiddleware`.
    It also decorates a function or a coroutine function.
    A transaction gets the actor that is current when the transaction commits, so put this block outside `atomic()`.

    Args:
        user: A user, or a user's primary key of up to 255 characters. None and `AnonymousUser` mean no user.
        request_id: Up to 200 characters that identify the request or the job. Defaults to that of the enclosing block.

    Raises:
        ValueError: The key or the request ID is too long, or is not printable.
    """
    key = getattr(user, "pk", user)
    outer = current_actor()
    request_id = request_id or (outer.request_id if outer else "")
    new = Actor(
        _checked("the user's key", "" if key is None else str(key), MAX_USER),
        _checked("request_id", str(request_id), MAX_REQUEST_ID),
    )
    with acting_as(new):
        yield


def _checked(what: str, text: str, limit: int) -> str:
    if len(text) > limit:
        raise ValueError(f"{what} has {len(text)} characters, the limit is {limit}; pass a shorter one")
    if not text.isprintable():
        raise ValueError(f"{what} is {text!r}; pass only printable characters")
    return text
