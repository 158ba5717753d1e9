"""Tracks requests, so that `raft drain` and a stopping node can wait for them.

Each request holds a shared lock on a file in the data directory. The lock belongs to the request's thread, under ASGI
as well as WSGI, so the lock also ends with that thread or process if Django never reports the end of the request.
"""

import threading
from pathlib import Path
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.handlers.asgi import get_script_prefix
from django.core.signals import request_finished, request_started
from django.urls import get_urlconf

from raftlog.client import open_requests
from raftlog.client.open_work import OpenWork, has_work, own_data_dir
from raftlog.client.request_name import NO_PATTERN, request_name
from raftlog.raft.log.markers import DRAINED, END_STREAMS, REQUESTS, STOPPING, is_marked

_this_thread = threading.local()


class _Request:
    __slots__ = ("__weakref__", "_method", "_name", "_path_info", "_urlconf", "_work")

    def __init__(self, method: str, path_info: str) -> None:
        self._method, self._path_info = method, path_info
        self._name = ""  # found when it is first needed, because most requests are never named
        self._urlconf: Any = None
        self._work = OpenWork(REQUESTS)
        if self._work.is_shown:
            open_requests.of_this_process.add(self, own_data_dir())

    def __str__(self) -> str:
        if not self._name or self._name.endswith(NO_PATTERN):  # Django may have loaded the patterns since
            self._name = request_name(self._method, self._path_info, self._urlconf)
        return self._name

    def note_urlconf(self) -> None:
        """Record the URLconf that the request now uses.

        A middleware may choose another URLconf, which only the request's own thread can see.
        """
        if (urlconf := get_urlconf()) != self._urlconf:
            self._urlconf, self._name = urlconf, ""

    def unlock(self) -> None:
        self._work.end()
        open_requests.of_this_process.discard(self)


def track_requests() -> None:
    request_started.connect(_begin)
    request_finished.connect(_end)


def _begin(environ: Any = None, scope: Any = None, **_: Any) -> None:
    if scope:
        request = _Request(scope.get("method", ""), scope.get("path", "").removeprefix(get_script_prefix(scope)))
    else:
        environ = environ or {}
        path_info = environ.get("PATH_INFO", "").encode("latin-1", "replace").decode(errors="replace")
        request = _Request(environ.get("REQUEST_METHOD", ""), path_info)
    _this_thread.request = request


def _end(**_: Any) -> None:
    if request := vars(_this_thread).pop("request", None):
        request.unlock()


def current_request() -> object:
    """Return the request that this thread serves, or None.

    As a string, the request is the method and the URL pattern.
    """
    if request := getattr(_this_thread, "request", None):
        request.note_urlconf()
    return request


def has_requests(data_dir: Path) -> bool:
    """Return whether a process is serving a request at this moment. Raises OSError."""
    return has_work(data_dir, REQUESTS)


def must_end_streams() -> bool:
    """Return whether `raft drain` or a stopping node is waiting for the streams of server-sent events to end."""
    try:
        data_dir = own_data_dir()
    except ImproperlyConfigured:
        return False
    return is_marked(data_dir, STOPPING) or (is_marked(data_dir, END_STREAMS) and is_marked(data_dir, DRAINED))
