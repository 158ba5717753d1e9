"""Takes the secrets out of stored values, and out of texts that quote them (rule: secret arguments)."""

import json
import re
from collections.abc import Collection, Iterator
from functools import cached_property
from typing import Any, Final
from uuid import UUID

from raftlog.commands.values import codec
from raftlog.commands.values.named import Record

NOT_STORED: Final = "<not stored>"
MIN_QUOTED: Final = 4  # characters. A shorter secret would be found inside unrelated words

_SECRET_NAME: Final = re.compile(r"pass_?(?:wd|word|phrase)|secret(?!ar)|(?:api|private)[ _-]?key", re.IGNORECASE)
# Under one of these names only a text is a secret, because a number of tokens is not.
_SECRET_TEXT_NAME: Final = re.compile(
    r"(?<!fencing)(?<!fencing[ _-])token(?!i[sz])|credential|cookie|session[ _-]?key", re.IGNORECASE
)
_TEXTS: Final = (str, bytes, UUID)
_JSON_KEY: Final = re.compile(r'"([\w -]{1,100})"\s*:')
_SHORT_WORD: Final = re.compile("[a-z]{1,7}")  # Django's validators ask for eight characters
_MIN_PART: Final = 16  # characters by which a secret is recognized although a text has cut it off
# Each such name contains one of these, which are much faster to look for.
_PARTS_OF_NAMES: Final = (b"pass", b"secret", b"key", b"token", b"credential", b"cookie")


def is_secret_name(name: object) -> bool:
    return isinstance(name, str) and _SECRET_NAME.search(name) is not None


def mentions_secret(encoded: bytes) -> bool:
    """Return whether an encoded value has the name of a secret anywhere, even inside a text."""
    lowered = encoded.lower()
    return any(part in lowered for part in _PARTS_OF_NAMES) and _may_name_secret(lowered.decode("latin-1"))


def is_secret_result(function: str, encoded: bytes) -> bool:
    """Return whether the function's name, or a name inside its result, says that the result has a secret."""
    if not (_may_name_secret(function) or mentions_secret(encoded)):
        return False
    decoded, secrets = codec.decode(encoded), Secrets()
    result = decoded.value if isinstance(decoded, codec.TypedResult) else decoded
    secrets.remove_from({function: result})
    in_json = _JSON_KEY.findall(encoded.decode("latin-1"))  # such as the body of a recorded response
    return bool(secrets.removed) or any(map(_may_name_secret, in_json)) or _has_secret_pair(result)


def _has_secret_pair(value: Any) -> bool:
    """Headers are often pairs of a name and a value. Arguments are not searched so, because that would remove more."""
    if isinstance(value, dict):
        return any(map(_has_secret_pair, value.values()))
    if type(value) not in (list, tuple):
        return False
    return (len(value) == 2 and _is_secret(*value)) or any(map(_has_secret_pair, value))


def _may_name_secret(text: str) -> bool:
    return is_secret_name(text) or _SECRET_TEXT_NAME.search(text) is not None


def _is_secret(name: object, value: Any) -> bool:
    if not isinstance(name, str) or not _may_name_secret(name):
        return False
    return is_secret_name(name) or any(isinstance(part, _TEXTS) and part for part in _scalars_in(value))


def has_placeholder(value: Any) -> bool:
    """Return whether a secret was removed from the value, or from a JSON text in it."""
    texts = (part for part in _scalars_in(value) if isinstance(part, str | bytes))
    return any(NOT_STORED in text if isinstance(text, str) else NOT_STORED.encode() in text for text in texts)


class Secrets:
    """Remembers the values that it has removed. Remove them all before the first call of unquoted()."""

    def __init__(self) -> None:
        self.removed: list[Any] = []

    def remove_from(self, value: Any, marked: Collection[str] = ()) -> Any:
        """Return a decoded value with NOT_STORED under each secret name, at any depth, and under the `marked` keys."""
        if isinstance(value, dict):
            items = {key: self._item(item, key in marked or _is_secret(key, item)) for key, item in value.items()}
            if isinstance(value, Record):
                return Record(items, value.at_default, value.is_tuple, self.remove_from(value.attributes))
            return items
        if isinstance(value, str):
            return self._in_json(value) or value
        if isinstance(value, bytes):
            return self._in_json(value).encode() or value
        return type(value)(map(self.remove_from, value)) if type(value) in (list, tuple) else value

    def _in_json(self, text: str | bytes) -> str:
        """Return a JSON text, such as a request's body, without its secrets. Return "" if it is none, or has none."""
        if text.lstrip()[:1] not in ("{", "[", b"{", b"["):
            return ""
        count = len(self.removed)
        try:
            cleaned = self.remove_from(json.loads(text))
        except ValueError, RecursionError:
            return ""
        return json.dumps(cleaned) if len(self.removed) > count else ""

    def _item(self, value: Any, is_secret: bool) -> Any:
        if not is_secret or value is None or isinstance(value, bool):
            return self.remove_from(value)
        self.removed.append(value)
        return NOT_STORED

    def unquoted(self, value: Any) -> Any:
        """Return NOT_STORED for a scalar that was removed, and replace those that a text contains."""
        if (type(value), repr(value)) in self._scalars:
            return NOT_STORED
        if not isinstance(value, str):
            return value
        for spelling in self._quotable:
            value = value.replace(spelling, NOT_STORED)
        for spelling in self._quotable:
            value = _without_parts(value, spelling)
        return value

    @cached_property
    def _scalars(self) -> set[tuple[type, str]]:
        return {(type(part), repr(part)) for part in _scalars_in(self.removed) if _is_distinct(_spellings(part)[0])}

    @cached_property
    def _quotable(self) -> list[str]:
        """A short word is left out, or the secret "short" would garble "This password is too short"."""
        spellings = {each for part in _scalars_in(self.removed) for each in _spellings(part)}
        wanted = (each for each in spellings if _is_distinct(each) and not _SHORT_WORD.fullmatch(each))
        return sorted(wanted, key=len, reverse=True)


def _is_distinct(spelling: str) -> bool:
    """The secret "password" cannot be told from the name of its field."""
    is_name = _SECRET_NAME.fullmatch(spelling) or _SECRET_TEXT_NAME.fullmatch(spelling)
    return len(spelling) >= MIN_QUOTED and not is_name


def _without_parts(text: str, secret: str) -> str:
    """Replace what remains of a secret whose end or beginning was cut off, as by a limit on a message's length."""
    if len(secret) <= _MIN_PART:
        return text
    head, tail = secret[:_MIN_PART], secret[-_MIN_PART:]
    if head in text:
        first, *others = text.split(head)
        text = NOT_STORED.join([first, *(_after_shared(each, secret[_MIN_PART:]) for each in others)])
    if tail in text:
        *others, last = text.split(tail)
        backwards = secret[:-_MIN_PART][::-1]
        text = NOT_STORED.join([*(_after_shared(each[::-1], backwards)[::-1] for each in others), last])
    return text


def _after_shared(text: str, other: str) -> str:
    """Return `text` without the beginning that it shares with `other`."""
    differences = (index for index, (ours, theirs) in enumerate(zip(text, other, strict=False)) if ours != theirs)
    return text[next(differences, len(other)) :]


def _scalars_in(value: Any) -> Iterator[Any]:
    if isinstance(value, dict | list | tuple | set | frozenset):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _scalars_in(item)
    elif value is not None and not isinstance(value, bool):
        yield value


def _spellings(value: Any) -> list[str]:
    """Return the forms in which `{value}` and `{value!r}` put it into a message, the plainest first."""
    if isinstance(value, str):
        # A ValidationError's message is stored with "%%", and a traceback may indent each line.
        return [value, repr(value)[1:-1], value.replace("%", "%%"), *value.splitlines()]
    return [repr(value)[2:-1]] if isinstance(value, bytes) else [str(value)]
