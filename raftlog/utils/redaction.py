"""Keeps values and credentials out of the status, log records and errors (rule: secrets). Thread-safe."""

import re
from collections.abc import Callable, Iterable
from typing import Any, Final

OMITTED: Final = "…"
# What follows these is a value: PostgreSQL's data exceptions, and text that Python's sqlite3 cannot decode.
_BEFORE_VALUE: Final = re.compile(r"(\bDataError:|\bwith text(?= ')).*")
# A password may have an unescaped slash. An "@" after a plain host name is in the path, as in "/logo@2x.png".
_USER_INFO: Final = re.compile(r"(?<=://)(?![\w-]+(?:\.[\w-]+)+(?::\d+)?[/?#])(?:(?!://)\S)*(?=@)")
_QUERY_STRING: Final = re.compile(r"(?<=\?)[\w.%-]+=[^\s'\"]*")


class SecretString(str):
    """A string whose repr() is a placeholder. Django's error reports show the repr() of each setting."""

    __slots__ = ()

    def __repr__(self) -> str:
        return repr("*" * 20)


def key_without_secrets(key: Iterable[Any]) -> list[Any]:
    """Keep only the integers of a primary key.

    Any other value may be a credential, as the key of a Django session is.
    """
    return [value if isinstance(value, int) else OMITTED for value in key]


def error_without_values(text: str) -> str:
    """Shorten "ExceptionName: message" of a database error. Its later lines quote the row or the statement."""
    return _BEFORE_VALUE.sub(rf"\1 {OMITTED}", text.partition("\n")[0])


def without_credentials(text: str, placeholder: Callable[[str], str] = lambda _: OMITTED) -> str:
    """Remove the user, the password and the query string, which may be a signature, from each URL in `text`."""
    for pattern in (_USER_INFO, _QUERY_STRING):
        text = pattern.sub(lambda found: placeholder(found[0]), text)
    return text
