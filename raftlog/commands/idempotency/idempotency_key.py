"""Idempotency keys as callers supply them. idempotency_table.py records them in the database."""

from typing import Any, Final, NamedTuple

from raftlog.commands.values import codec
from raftlog.commands.values.codec import Keyed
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
        """Return the validated key with a digest of the operation `what`. Raises InvalidArguments, CannotEncode."""
        for name, value, least in (("scope", self.scope, 0), ("key", self.key, 1)):
            if not isinstance(value, str) or not least <= len(value) <= MAX_KEY_LENGTH or not value.isprintable():
                shown = repr(value)
                raise InvalidArguments(
                    f"idempotency {name} {shown[:60]}{'…' if len(shown) > 60 else ''}: it must be a str of {least} to "
                    f"{MAX_KEY_LENGTH} printable characters"
                )
        return Keyed(self.scope, self.key, codec.digest(what), self.namespace)
