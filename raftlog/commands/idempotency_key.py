"""Idempotency keys as callers supply them. idempotency_table.py records them in the database."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import count
from typing import Any, Final, NamedTuple

from raftlog.commands import codec
from raftlog.commands.codec import Keyed
from raftlog.exceptions import InvalidArguments

MAX_KEY_LENGTH: Final = 200  # characters, of a key and of a scope


class IdempotencyName(NamedTuple):
    """A key, and the scope within which it must be unique."""

    scope: str
    key: str
    namespace: str = ""  # from the caller's command middleware

    def within(self, namespace: str) -> IdempotencyName:
        return IdempotencyName(self.scope, self.key, namespace)

    def asking(self, *what: Any) -> Keyed:
        """The key with a digest of the operation `what`. Raises InvalidArguments, CannotEncode."""
        for name, value, least in (("scope", self.scope, 0), ("key", self.key, 1)):
            if not isinstance(value, str) or not least <= len(value) <= MAX_KEY_LENGTH or not value.isprintable():
                shown = repr(value)
                raise InvalidArguments(
                    f"idempotency {name} {shown[:60]}{'…' if len(shown) > 60 else ''}: it must be a str of {least} to "
                    f"{MAX_KEY_LENGTH} printable characters"
                )
        return Keyed(self.scope, self.key, codec.digest(what), self.namespace)


# Keys for the commands that one request proposes


_numbered: ContextVar[Iterator[IdempotencyName] | None] = ContextVar("raftlog_numbered_keys", default=None)


@contextmanager
def numbered_keys(scope: str, key: str) -> Iterator[None]:
    """Within this context, commands proposed without a key get `key`/1, `key`/2, … in order."""
    # Leave room for the number by replacing a long key with its digest.
    prefix = key if len(key) <= MAX_KEY_LENGTH - 10 else codec.digest(key).hex()
    # Unlike a generator, map() may be advanced by several threads of the request at once.
    token = _numbered.set(map(lambda number: IdempotencyName(scope, f"{prefix}/{number}"), count(1)))  # noqa: C417
    try:
        yield
    finally:
        _numbered.reset(token)


def next_key() -> IdempotencyName | None:
    """The next key of numbered_keys(), for a command without one of its own."""
    numbered = _numbered.get()
    return next(numbered) if numbered is not None else None
