"""Describes a storage's exception without the storage's credentials (rule: secrets).

A backend may quote a password in any form, such as in a dictionary. The values themselves are therefore removed.
They are collected from the settings, the environment and the storage's attributes, because a backend may use any of
these.
"""

import os
import re
from collections.abc import Iterator, Mapping
from typing import Final
from urllib.parse import quote, unquote

from django.conf import global_settings, settings

from raftlog.utils.redaction import OMITTED, without_credentials

_SECRET_NAME: Final = re.compile(r"pass|secret|token|credential|key|signature|authorization|auth$|^sig$", re.IGNORECASE)
_FILE_NAME_ENDINGS: Final = ("file", "filename", "path")
_MAX_DEPTH: Final = 6  # settings may contain cycles
_SHORT_SECRET: Final = 8  # characters; a shorter one could be part of an ordinary word


def describe_error(error: BaseException, storage: object) -> str:
    """Return "ExceptionName: message", followed by its cause. `storage` is None if its constructor has failed."""
    text = f"{type(error).__name__}: {error}"
    cause = error.__cause__ if error.__suppress_context__ else error.__context__
    if cause is not None and str(cause) not in text:
        text += f" (after {type(cause).__name__}: {cause})"
    for secret in sorted(_known_secrets(storage), key=len, reverse=True):
        if len(secret) < _SHORT_SECRET:
            text = re.sub(rf"(?<!\w){re.escape(secret)}(?!\w)", OMITTED, text)
        else:
            text = text.replace(secret, OMITTED)
    return " ".join(without_credentials(text).split())


def _known_secrets(storage: object) -> set[str]:
    # Reading one of Django's deprecated settings would cause a warning.
    names = {name for name in dir(settings) if name.isupper() and not hasattr(global_settings, name)}
    sources = [
        {name: getattr(settings, name, None) for name in names | {"STORAGES"}},
        dict(os.environ),
        getattr(storage, "__dict__", {}),
        *(vars(each) for each in type(storage).__mro__),
    ]
    forms = set()
    for secret in _secrets_in("", sources, _MAX_DEPTH):
        for plain in (secret, unquote(secret)):
            encoded = plain.encode(errors="replace")
            forms |= {plain, quote(encoded, safe=""), repr(plain)[1:-1], repr(encoded)[2:-1]}
    return {form for form in forms if len(form.strip()) > 1}


def _secrets_in(name: str, value: object, depth: int) -> Iterator[str]:
    if depth < 0:
        return
    if isinstance(value, Mapping):
        for key, item in list(value.items()):
            yield from _secrets_in(str(key), item, depth - 1)
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _secrets_in(name, item, depth - 1)
    elif isinstance(value, str | bytes):
        text = os.fsdecode(value)
        if _is_secret(name):
            yield text
        yield from _embedded_secrets(text)


def _embedded_secrets(text: str) -> Iterator[str]:
    """Yield the password of a URL, and the secret parameters of a query string or connection string."""
    user_info = text.partition("://")[2].rpartition("@")[0]
    if password := user_info.partition(":")[2]:
        yield password
        yield from password.rsplit(":", 1)  # a backend may take everything up to the last colon as the user
    for parameter in re.split(r"[;&?\s]", text):
        name, _, value = parameter.partition("=")
        if _is_secret(name):
            yield value


def _is_secret(name: str) -> bool:
    return name == "pwd" or (bool(_SECRET_NAME.search(name)) and not name.lower().endswith(_FILE_NAME_ENDINGS))
