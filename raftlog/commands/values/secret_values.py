"""Takes the secrets out of stored values, and out of texts that quote them (rule: secret arguments)."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from functools import cached_property
from typing import Any, Final

from raftlog.commands.values.named import Record

NOT_STORED: Final = "<not stored>"
MIN_QUOTED: Final = 4  # characters. A shorter secret would be found inside unrelated words

_SECRET_NAME: Final = re.compile(r"pass_?(?:wd|word|phrase)|secret(?!ar)|(?:api|private)[ _-]?key", re.IGNORECASE)
_WORD: Final = re.compile("[a-z]{1,12}")
# Each such name contains one of these, which are much faster to look for.
_PARTS_OF_NAMES: Final = (b"pass", b"secret", b"key")


def is_secret_name(name: object) -> bool:
    return isinstance(name, str) and _SECRET_NAME.search(name) is not None


def mentions_secret(encoded: bytes) -> bool:
    """Return whether an encoded value has the name of a secret anywhere, even inside a text."""
    lowered = encoded.lower()
    return any(part in lowered for part in _PARTS_OF_NAMES) and is_secret_name(lowered.decode("latin-1"))


def has_placeholder(value: Any) -> bool:
    return NOT_STORED in _scalars_in(value)


class Secrets:
    """Remembers the values that it has removed. Remove them all before the first call of unquoted()."""

    def __init__(self) -> None:
        self.removed: list[Any] = []

    def remove_from(self, value: Any, marked: Collection[str] = ()) -> Any:
        """Return a decoded value with NOT_STORED under each secret name, at any depth, and under the `marked` keys."""
        if isinstance(value, dict):
            items = {key: self._item(item, key in marked or is_secret_name(key)) for key, item in value.items()}
            if isinstance(value, Record):
                return Record(items, value.at_default, value.is_tuple, self.remove_from(value.attributes))
            return items
        return type(value)(map(self.remove_from, value)) if type(value) in (list, tuple) else value

    def _item(self, value: Any, is_secret: bool) -> Any:
        if not is_secret or value is None or isinstance(value, bool):
            return self.remove_from(value)
        self.removed.append(value)
        return NOT_STORED

    def unquoted(self, value: Any) -> Any:
        """Return NOT_STORED for a text that was removed, and replace those that another text contains."""
        if isinstance(value, str | bytes) and len(value) >= MIN_QUOTED and value in self._texts:
            return NOT_STORED
        for spelling in self._quotable if isinstance(value, str) else ():
            value = value.replace(spelling, NOT_STORED)
        return value

    @cached_property
    def _texts(self) -> set[str | bytes]:
        return {part for part in _scalars_in(self.removed) if isinstance(part, str | bytes)}

    @cached_property
    def _quotable(self) -> list[str]:
        """A plain word is left out, or the secret "password" would garble "This password is too common"."""
        spellings = {each for part in _scalars_in(self.removed) for each in _spellings(part)}
        wanted = (each for each in spellings if len(each) >= MIN_QUOTED and not _WORD.fullmatch(each))
        return sorted(wanted, key=len, reverse=True)


def _scalars_in(value: Any) -> Iterator[Any]:
    if isinstance(value, dict | list | tuple | set | frozenset):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _scalars_in(item)
    elif value is not None and not isinstance(value, bool):
        yield value


def _spellings(value: Any) -> list[str]:
    """Return the forms in which `{value}` and `{value!r}` put it into a message."""
    if isinstance(value, str):
        return [value, repr(value)[1:-1]]
    return [repr(value)[2:-1]] if isinstance(value, bytes) else [str(value)]
