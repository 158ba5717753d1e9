"""The names of secrets, and the one walk that replaces the values under them (rules: encrypted calls, secrets)."""

import json
import operator
import re
from collections.abc import Generator, Iterator
from typing import Any, Final
from uuid import UUID

from raftlog.commands.values.named import Record

NOT_STORED: Final = "<not stored>"

# These three decide what is not stored. A further name would take arguments away from history().
PASSWORD_KEY: Final = re.compile(r"pass(?:word|phrase)\Z", re.IGNORECASE)
KEY_NAME: Final = re.compile(r"pass_?(?:wd|word|phrase)|secret(?!ar)|(?:api|private)[ _-]?key", re.IGNORECASE)
SECRET_NAME: Final = re.compile(
    rf"{KEY_NAME.pattern}|(?<!fencing)(?<!fencing[ _-])token(?!i[sz])|credential|cookie|session[ _-]?key", re.IGNORECASE
)
# These two only hide a value on display. The cache may hold sessions.
HIDDEN_NAME: Final = re.compile(rf"{SECRET_NAME.pattern}|passw|secret|token|authorization|session|cache", re.IGNORECASE)
# A name in a text, up to where its value begins: `('Set-Cookie', …)`, `token=…` or `Authorization: …`.
# Fewer names count before a bare colon, because prose such as "No such session: 3" has one too.
HIDDEN_LABEL: Final = re.compile(
    rf"""(?:{HIDDEN_NAME.pattern})[\w-]{{0,40}}+(?:\\*+['"] *+[:=,]| *+=) ?"""
    rf"|(?:{SECRET_NAME.pattern}|authorization|session[ _-]?id)[\w-]{{0,40}}+ ?: ?",
    re.IGNORECASE,
)
_CONTAINERS: Final = (dict, list, tuple, set, frozenset)

type _Step = Generator[Any, Any, Any]  # yields each part of a value, is sent its replacement, and returns the whole


def scalars_in(value: Any) -> Iterator[Any]:
    """Yield the values inside all containers, in their order and without the keys."""
    pending = [value]
    while pending:
        part = pending.pop()
        if isinstance(part, _CONTAINERS):
            pending += reversed(list(part.values() if isinstance(part, dict) else part))
        else:
            yield part


def is_text(value: Any) -> bool:
    return isinstance(value, str | bytes | UUID) and bool(value)


def has_placeholder(value: Any) -> bool:
    """Return whether a secret was removed from the value, or from a JSON text in it."""
    texts = (part for part in scalars_in(value) if isinstance(part, str | bytes))
    return any(NOT_STORED in text if isinstance(text, str) else NOT_STORED.encode() in text for text in texts)


class Replacer:
    """Replaces parts of a decoded value at any depth, also inside JSON texts. A subclass says which."""

    def whole(self, value: Any) -> Any:
        """Return the replacement for a part of the value, or the part itself to have its contents searched."""
        return value

    def under_key(self, key: Any, value: Any) -> Any:
        """Return the replacement for a dict's value under `key`, as whole() does for any part."""
        return value

    def in_pair(self, key: Any, value: Any) -> Any:
        """Return the replacement for the second item of a list or tuple of two, as under_key() does for a dict."""
        return value

    def text(self, text: str | bytes) -> Any:
        """Return the replacement for a text that is not JSON."""
        return text

    def replace(self, value: Any) -> Any:
        """Return a copy with the replacements, or `value` itself if there are none. This does not recurse."""
        steps, replaced = [self._step(value)], None
        while steps:
            try:
                steps.append(self._step(steps[-1].send(replaced)))
                replaced = None
            except StopIteration as ended:
                steps.pop()
                replaced = ended.value
        return replaced

    def _step(self, value: Any) -> _Step:
        if (replaced := self.whole(value)) is not value:
            return replaced
        if isinstance(value, dict):
            return (yield from self._dict(value))
        if isinstance(value, str | bytes):
            return (yield from self._json(value)) if value.lstrip()[:1] in ("{", "[", b"{", b"[") else self.text(value)
        if not isinstance(value, _CONTAINERS):
            return value
        items = list(value)
        if len(items) == 2 and isinstance(value, list | tuple):
            items[1] = self.in_pair(*items)
        for position, item in enumerate(items):
            items[position] = yield item
        return value if all(map(operator.is_, items, value)) else type(value)(items)

    def _dict(self, value: dict[Any, Any]) -> _Step:
        items, has_changed = {}, False
        for key, item in value.items():
            new_key = self.text(key) if isinstance(key, str | bytes) else key
            items[new_key] = yield self.under_key(key, item)
            has_changed |= new_key is not key or items[new_key] is not item
        if not isinstance(value, Record):
            return items if has_changed else value
        attributes = yield value.attributes
        has_changed |= attributes is not value.attributes
        return Record(items, value.at_default, value.is_tuple, attributes) if has_changed else value

    def _json(self, text: str | bytes) -> _Step:
        try:
            parsed = json.loads(text)
            if (replaced := (yield parsed)) is parsed:
                return text
            encoded = json.dumps(replaced, ensure_ascii=False).encode(errors="backslashreplace")
        except ValueError:
            return self.text(text)
        except RecursionError:  # the text is too deep for the parser, and may have a password anywhere
            return self.under_key("password", text) if re.search("pass", str(text), re.IGNORECASE) else self.text(text)
        return encoded if isinstance(text, bytes) else encoded.decode()
