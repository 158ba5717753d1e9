"""Finds settings that were typed, but would not be read as they were meant.

Such a mistake must not fall back to a default. A host without its MEMBERS, for example, creates a cluster of its own,
and accepts writes that no other host sees.
"""

import difflib
import os
import re
from collections.abc import Collection, Iterator, Mapping
from functools import lru_cache
from typing import Any, Final

from django.conf import settings as django_settings

from raftlog.conf.environment import PREFIX, Mistake

# An empty variable usually comes from a substitution that has failed. The defaults of these keys would split the
# cluster, start another log, or leave the data without its backups or their encryption.
_NEVER_EMPTY: Final = (
    *("ADDRESS", "CLUSTER", "DATABASE", "DATA_DIR", "MEMBERS", "NODE_ID", "SECRET_KEYS"),
    *("ARCHIVE_INTERVAL", "BACKUP_ENCRYPTION_KEYS", "BACKUP_INTERVAL", "BACKUP_STORAGE"),
)
_BOM: Final = "\ufeff"
_QUOTES: Final = "\"'`\u201c\u201d\u2018\u2019"
_MAY_CONCERN_RAFTLOG: Final = re.compile(r"r[aft]{2,3}_?l|raft|members|peers", re.IGNORECASE)
# A node's address has a port and no path, unlike most other WebSocket URLs.
_ADDRESS: Final = r"wss?://[^\s,/]+:\d+/*(?![\w/])"
_MEMBER_LIST: Final = re.compile(rf"\W*([\w.-]+\W*[=:]\W*{_ADDRESS}|{_ADDRESS}\W*,\W*wss?://)", re.IGNORECASE)
_SYNONYMS: Final = {
    "MEMBERS": ("HOSTS", "NODES", "PEERS", "SERVERS"),
    "DATA_DIR": ("DATA_DIRECTORY", "DATA_PATH"),
}


def unread_names(keys: frozenset[str], given: Mapping[str, Any]) -> Iterator[Mistake]:
    """Yield a mistake for each variable or Django setting that is meant for one of `keys`, but is not read.

    One whose key is `given` is no mistake, because the project's settings may have read that value themselves.
    """
    for key in _NEVER_EMPTY:
        if PREFIX + key in os.environ and not os.environ[PREFIX + key].replace(",", "").strip():
            yield "E003", key, f"The environment variable {PREFIX}{key} is empty.", "Give it a value, or unset it."
    for name in _candidates(tuple(os.environ)):
        key = _meant_key(name, os.environ.get(name, ""), keys)
        if key and key not in given and name != PREFIX + key:
            hint = "Save its file without a byte order mark." if _BOM in name else f"Did you mean {PREFIX}{key}?"
            yield "E002", key, f"The environment variable {name!a} is not a setting.", hint
    for name in _candidates(tuple(dir(django_settings))):
        key = _meant_key(name, getattr(django_settings, name, None), keys) if name != "RAFTLOG" else ""
        if key and key not in given:
            yield "E002", key, f"The Django setting {name} is not read.", f"Set RAFTLOG[{key!r}] instead."


@lru_cache(maxsize=8)  # the router loads the settings for each query
def _candidates(names: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(sorted(filter(_MAY_CONCERN_RAFTLOG.search, names)))


def _meant_key(name: str, value: Any, keys: frozenset[str]) -> str:
    """Return the key for which a name and its value are evidently meant, or ""."""
    if key := _key_in_name(name, keys):
        return key if value else ""
    return "MEMBERS" if _lists_members(value) else ""


@lru_cache(maxsize=256)
def _key_in_name(name: str, keys: frozenset[str]) -> str:
    letters = re.sub(r"[^A-Z]", "", name.upper())
    for key in keys:
        for spelling in (key, *_SYNONYMS.get(key, ())):
            prefix = letters.removesuffix(spelling.replace("_", ""))
            if prefix != letters and difflib.SequenceMatcher(None, prefix, "RAFTLOG").ratio() >= 0.8:
                return key
    return ""


def _lists_members(value: Any) -> bool:
    """Return whether a value looks like a list of members.

    The value may be any setting of the project's. isinstance(), bool() or str() would evaluate a lazy one.
    """
    kind = type(value)
    if issubclass(kind, dict):
        pairs = [f"{name}={each}" for name, each in value.items() if type(name) is str and type(each) is str]
        return _lists_members(value.get("MEMBERS")) or _lists_members(pairs)
    if issubclass(kind, list | tuple):
        return _lists_members(",".join(each for each in value if type(each) is str))
    return kind is str and _MEMBER_LIST.match(value) is not None


def stray_characters(text: str) -> str:
    """Name the stray characters around a value, such as "quotes", or return "" if there are none.

    They come from pasting the value, or from a program that reads it from a file and does not unquote it.
    """
    if text.startswith(_BOM):
        return "a byte order mark"
    if text != text.strip():
        return "white space"
    return "quotes" if len(text) > 1 and text[0] in _QUOTES and text[-1] in _QUOTES else ""


def stray_characters_of_first(keys: Collection[bytes]) -> str:
    """Return stray_characters() for the first of these secret keys.

    A key that is not printable is exempt, because random bytes may begin and end with any byte.
    """
    first, *others = [key.decode(errors="surrogateescape") for key in keys]
    if not first.strip().removeprefix(_BOM).isprintable():
        return ""
    # Quotes around a variable's whole list begin in its first key, and end in its last.
    is_list_quoted = others and stray_characters(first + others[-1]) == "quotes"
    return stray_characters(first) or ("quotes" if is_list_quoted else "")
