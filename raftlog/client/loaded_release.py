"""Tells this host's node that a web process has loaded the project, and with which settings (node/releases/).

Django has no signal for that. A process that imports Django's WSGI or ASGI entry point before its settings is a web
server, as with the wsgi.py and asgi.py of `startproject`, and reports when the app is ready. Any other process reports
with its first request, as does one that was loaded before the node's first start.
"""

import hashlib
import os
import sys
import warnings
from collections.abc import Mapping
from contextlib import suppress
from datetime import date, timedelta, tzinfo
from enum import Enum
from numbers import Number
from typing import Any, Final

import msgspec
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import request_started

from raftlog.client.this_process import current_node
from raftlog.conf import current_settings
from raftlog.django_internals.testing import is_testing
from raftlog.raft.log.markers import WEB_RELEASE
from raftlog.utils import clock

if sys.platform != "win32":  # see conf/platforms.py
    import fcntl

LOADED_AT: Final = clock.wall_seconds()  # Django imports this module before the models and the commands
MAX_DEPTH: Final = 8  # of the lists and dictionaries in a setting
_ENTRY_POINTS: Final = {"django.core.wsgi", "django.core.asgi"}
_TEST_SERVER: Final = "django.core.servers.basehttp"  # Django's test tools import the entry point through this module
_VALUE_TYPES: Final = (str, bytes, Number, os.PathLike, date, timedelta, tzinfo, Enum)


class LoadedRelease(msgspec.Struct, frozen=True):
    """What a process has loaded."""

    loaded_at: float = 0.0  # Unix time
    directory: str = ""  # of the settings, without links
    settings: dict[str, str] | None = None  # a digest of each, unless the process has only reported with a request


_own = LoadedRelease()


def own_release() -> LoadedRelease:
    return _own


def note_loaded_release() -> None:
    """Note what this process has loaded, and report it now or with the first request. Call this in ready().

    All processes digest their settings at this same moment, because apps may change them later.
    """
    global _own
    named = os.path.dirname(os.path.abspath(settings_file() or "settings"))
    is_web_server = _is_web_server()
    is_compared = is_web_server or sys.argv[1:3] == ["raft", "run"]
    _own = LoadedRelease(LOADED_AT, os.path.realpath(named), _digest_settings(named) if is_compared else None)
    if not (is_web_server and _report()):
        request_started.connect(_report_once)


def settings_file() -> str:
    """Return the file of the project's settings, or "" if they were configured without one."""
    return getattr(sys.modules.get(getattr(settings, "SETTINGS_MODULE", None) or ""), "__file__", None) or ""


def decode_release(content: bytes) -> LoadedRelease | None:
    """Return what the marker says, or None if it is empty or only partly written."""
    try:
        return msgspec.json.decode(content, type=LoadedRelease)
    except msgspec.DecodeError:
        return None


def _is_web_server() -> bool:
    loaded = list(sys.modules)  # in the order of the imports
    name = getattr(settings, "SETTINGS_MODULE", None)
    earlier = set(loaded[: loaded.index(name)]) if name in loaded else set()
    return bool(earlier & _ENTRY_POINTS) and _TEST_SERVER not in earlier


def _report_once(**_: Any) -> None:
    request_started.disconnect(_report_once)
    if current_node() is None and not is_testing():  # `raft run` serves the site too
        _report()


def _report() -> bool:
    """Write the marker, unless it names a process that was loaded later. Return whether the node has created it."""
    with suppress(OSError, ImproperlyConfigured):
        descriptor = os.open(current_settings().data_dir / WEB_RELEASE, os.O_RDWR | os.O_NOFOLLOW)
        with open(descriptor, "r+b") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            latest = decode_release(file.read())
            # The last case is a clock that was set back.
            if latest is None or not LOADED_AT <= latest.loaded_at <= clock.wall_seconds():
                file.seek(0)
                file.write(msgspec.json.encode(_own))
                file.truncate()
        return True
    return False


def _digest_settings(directory: str) -> dict[str, str]:
    """Return a digest of each setting. `directory` is that of the settings, as this process names it."""
    with warnings.catch_warnings(action="ignore"):  # Django warns of reading a deprecated setting, even its default
        values = {name: getattr(settings, name) for name in dir(settings) if name.isupper()}
    named, real = _without_common_end(directory, os.path.realpath(directory))
    texts = {name: _describe(value, MAX_DEPTH).replace(named, real) for name, value in values.items()}
    return {name: hashlib.blake2b(ascii(text).encode(), digest_size=8).hexdigest() for name, text in texts.items()}


def _without_common_end(named: str, real: str) -> tuple[str, str]:
    """Return a link such as /srv/current, and its target. One process may derive its paths from each."""
    while named != real and os.path.basename(named) == os.path.basename(real):
        named, real = os.path.dirname(named), os.path.dirname(real)
    return named, real


def _describe(value: object, depth: int) -> str:
    """Return a text that is the same in every process with this value.

    Items are sorted, because a list may have been made from a set. Of other objects, which may be lazy or have an
    address in their text, only the class counts.
    """
    kind = type(value)  # isinstance() would evaluate a lazy object
    if issubclass(kind, _VALUE_TYPES):
        return str(value)
    items: Any = value
    if depth and issubclass(kind, Mapping | list | tuple | set | frozenset):
        if issubclass(kind, Mapping):
            parts = [f"{_describe(key, 0)}: {_describe(each, depth - 1)}" for key, each in items.items()]
        else:
            parts = [_describe(each, depth - 1) for each in items]
        return f"[{', '.join(sorted(parts))}]"
    return kind.__qualname__
