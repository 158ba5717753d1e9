"""Finds settings that were typed, but would not be read as they were meant.

Such a mistake must not fall back to a default. A host without its MEMBERS, for example, creates a cluster of its own,
and accepts writes that no other host sees.
"""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

from django.conf import settings as django_settings

from raftlog.conf.environment import PREFIX, Mistake

# An empty variable usually comes from a substitution that has failed. The defaults of these keys would split the
# cluster, start another log, or leave the data without its backups or their encryption.
_NEVER_EMPTY: Final = (
    *("ADDRESS", "CLUSTER", "DATABASE", "DATA_DIR", "MEMBERS", "NODE_ID", "SECRET_KEYS"),
    *("BACKUP_ENCRYPTION_KEYS", "BACKUP_STORAGE"),
)
_BOM: Final = "\ufeff"
_QUOTES: Final = "\"'`\u201c\u201d\u2018\u2019"
_MAY_CONCERN_RAFTLOG: Final = re.compile(r"r[aft]{2,3}_?l|raft|members|peers", re.IGNORECASE)
_MEMBER_LIST: Final = re.compile(r"\W*([\w.-]+\W*[=:]\W*wss?://|wss?://[^,]+,\W*wss?://)", re.IGNORECASE)


def unread_names(keys: Collection[str], given: Mapping[str, Any]) -> Iterator[Mistake]:
    """Yield a mistake for each variable or Django setting that is meant for one of `keys`, but is not read.

    One whose key is `given` is no mistake, because the project's settings may have read that value themselves.
    """
    for key in _NEVER_EMPTY:
        if PREFIX + key in os.environ and not os.environ[PREFIX + key].strip():
            yield "E003", key, f"The environment variable {PREFIX}{key} is empty.", "Give it a value, or unset it."
    for name in sorted(filter(_MAY_CONCERN_RAFTLOG.search, os.environ)):
        key = _meant_key(name, os.environ.get(name, ""), keys)
        if key and key not in given and name != PREFIX + key:
            hint = "Save its file without a byte order mark." if _BOM in name else f"Did you mean {PREFIX}{key}?"
            yield "E002", key, f"The environment variable {name!a} is not a setting.", hint
    for name in filter(_MAY_CONCERN_RAFTLOG.search, dir(django_settings)):
        key = _meant_key(name, getattr(django_settings, name, None), keys) if name != "RAFTLOG" else ""
        if key and key not in given:
            yield "E002", key, f"The Django setting {name} is not read.", f"Set RAFTLOG[{key!r}] instead."


def _meant_key(name: str, value: Any, keys: Collection[str]) -> str:
    """Return the key for which a name and its value are evidently meant, or ""."""
    if not value:
        return ""
    letters = re.sub(r"[^A-Z]", "", name.upper())
    for key in keys:
        prefix = letters.removesuffix(key.replace("_", ""))
        if prefix != letters and difflib.SequenceMatcher(None, prefix, "RAFTLOG").ratio() >= 0.8:
            return key
    return "MEMBERS" if _lists_members(value) else ""


def _lists_members(value: Any) -> bool:
    if isinstance(value, Mapping):
        return _lists_members(value.get("MEMBERS") or ",".join(f"{name}={each}" for name, each in value.items()))
    if isinstance(value, list | tuple):
        return _lists_members(",".join(map(str, value)))
    return isinstance(value, str) and _MEMBER_LIST.match(value) is not None


def stray_characters(text: str) -> str:
    """Name what surrounds a value that was pasted, or read from a file by a program that does not unquote. Or ""."""
    if text.startswith(_BOM):
        return "a byte order mark"
    if text != text.strip():
        return "white space"
    return "quotes" if len(text) > 1 and text[0] in _QUOTES and text[-1] in _QUOTES else ""


def stray_characters_of_first(keys: Collection[bytes]) -> str:
    """Like stray_characters(), for the first of these secret keys. Random bytes may begin and end with any byte."""
    first, *others = [key.decode(errors="surrogateescape") for key in keys]
    if not first.strip().removeprefix(_BOM).isprintable():
        return ""
    # Quotes around a variable's whole list begin in its first key, and end in its last.
    is_list_quoted = others and stray_characters(first + others[-1]) == "quotes"
    return stray_characters(first) or ("quotes" if is_list_quoted else "")
