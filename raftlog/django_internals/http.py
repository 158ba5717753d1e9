"""Requests, responses, and the resolver of URLs."""

import io
from collections.abc import Callable, Iterable
from typing import IO, Any

from django.core.handlers.wsgi import LimitedStream
from django.http import HttpRequest, HttpResponseBase
from django.urls import URLResolver

from raftlog.utils.upstream import require

require(HttpRequest, "_read_started", "_stream")
require(LimitedStream, "limit")
require(HttpResponseBase, "_resource_closers")
require(URLResolver, "url_patterns")


def has_read_body(request: HttpRequest) -> bool:
    """Return whether anything has begun to read the body."""
    return getattr(request, "_read_started", False)


def body_stream(request: HttpRequest) -> IO[bytes]:
    """Return the stream from which Django reads the body. A request that no handler has created has an empty one."""
    return vars(request).get("_stream") or io.BytesIO()


def limit_of(stream: Any) -> int | None:
    """Return the body's length in bytes if `stream` is Django's view of a WSGI server's stream, and otherwise None."""
    return stream.limit if isinstance(stream, LimitedStream) else None


def set_body_stream(request: Any, stream: Any, limit: int | None) -> None:
    request._stream = stream if limit is None else LimitedStream(stream, limit)


def call_on_close(response: Any, function: Callable[[], object]) -> None:
    """Call the function once the server has sent the response, which may be after the middleware has returned."""
    response._resource_closers.append(function)


def loaded_patterns(resolver: URLResolver) -> Iterable[Any]:
    """Return the resolver's patterns without importing them, and therefore none until Django has done so."""
    patterns: Iterable[Any] = vars(resolver).get("url_patterns", ())
    return patterns
