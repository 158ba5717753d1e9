"""RetryConflictsMiddleware retries a request whose transaction conflicted, and answers 503 during an outage.

All state is stored on the request, so the middleware is thread-safe.
"""

from __future__ import annotations

import io
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from django.conf import settings
from django.http import HttpRequest, HttpResponse

from raftlog.client.contention import Contention
from raftlog.client.effects import Effects, SavedFiles
from raftlog.client.exceptions import TransactionConflict
from raftlog.client.new_instances import forget_keys
from raftlog.client.retry import ATTEMPTS, other_databases_watched, pause
from raftlog.exceptions import RaftlogError
from raftlog.middleware.unavailable import is_unavailable, unavailable

# The request attributes that hold its body. A retry needs them, because the body can be read only once.
_BODY: Final = frozenset({"_body", "_post", "_files", "_read_started", "_stream"})


class _Run:
    """One attempt at a request. process_exception() updates the fields, in the request's thread."""

    def __init__(self, effects: Effects, *, is_last: bool) -> None:
        self.effects = effects
        self.is_last = is_last
        # The view's exception, if the view must be retried.
        self.conflict: Exception | None = None
        # Whether the view has raised an exception.
        self.has_raised = False


class RetryConflictsMiddleware:
    """Retries a request whose transaction conflicted, unless it has already done something irreversible.

    Put it first in `MIDDLEWARE`, so that the other middleware is retried too. With `ATOMIC_REQUESTS`, and in the admin,
    users then hardly ever see a conflict, because a retry locks what it conflicted on (rule: retries).

    If the local node stays down or no leader is elected in time, a request that uses the database gets a 503 response
    with `Retry-After`, so that a load balancer can send it to another host. The response uses your `503.html` template
    if there is one.

    The middleware is synchronous, because it uses the same database connections as the views.
    """

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        keep_small_body(request)
        before = dict(request.__dict__, META=dict(request.META))
        contention = Contention((request.method, request.path))
        saved: SavedFiles = {}
        has_destroyed_file = False
        for attempt in range(1, ATTEMPTS + 1):
            with (
                Effects(attempt, lambda: can_rewind(request), saved, contention) as effects,
                other_databases_watched(effects),
            ):
                effects.has_destroyed_file = has_destroyed_file
                run = request.raftlog_run = _Run(effects, is_last=attempt == ATTEMPTS)  # type: ignore[attr-defined]
                response = self.get_response(request)
            if run.conflict is not None and effects.count:
                raise run.conflict  # another middleware has written after the view
            if run.conflict is None and (run.is_last or not hides_conflict(request, response, effects)):
                failure = None if run.has_raised else hidden_failure(request, response, effects)
                return response if failure is None else unavailable(request, failure, effects)
            has_destroyed_file = effects.has_destroyed_file
            start_over(request, before)
            forget_keys(effects.inserted)
            pause(attempt)
        return response

    def process_exception(self, request: HttpRequest, exception: Exception) -> HttpResponse | None:
        """Handle an exception from the view. If the request can be retried, return a placeholder response."""
        run: _Run = request.raftlog_run  # type: ignore[attr-defined]
        effects = run.effects
        run.has_raised = True
        if is_unavailable(exception):
            return unavailable(request, exception, effects)
        if run.is_last or effects.count or not can_rewind(request):
            return None
        if not isinstance(exception, TransactionConflict) and not effects.has_conflicted:
            return None
        run.conflict = exception
        # 500, so that SessionMiddleware does not save the view's changes of the session.
        return HttpResponse(f"{exception}; retrying", status=500)


def hides_conflict(request: HttpRequest, response: HttpResponse, effects: Effects) -> bool:
    """Return whether other code, such as a middleware, has turned a conflict into an error response."""
    is_error = response.status_code >= 400 and not response.streaming
    return is_error and effects.has_conflicted and not effects.count and can_rewind(request)


def hidden_failure(request: HttpRequest, response: HttpResponse, effects: Effects) -> RaftlogError | None:
    """Return the failure of a query outside the view, such as saving the session, if it caused an error response."""
    if response.status_code == 400:
        # Django mistakes a session that cannot be saved for a deleted one.
        session = getattr(request, "session", None)
        is_due = session is not None and (session.modified or settings.SESSION_SAVE_EVERY_REQUEST)
    else:
        is_due = response.status_code == 500
    return effects.failure if is_due and is_unavailable(effects.failure) else None


def keep_small_body(request: HttpRequest) -> None:
    """Read a small body now, so that Django caches it. Multipart forms are left alone."""
    limit: int | None = settings.DATA_UPLOAD_MAX_MEMORY_SIZE
    length = str(request.META.get("CONTENT_LENGTH") or 0)
    if request.content_type != "multipart/form-data" and length.isdigit() and 0 < int(length) <= (limit or 0):
        _ = request.body


def can_rewind(request: HttpRequest) -> bool:
    """Return whether the body can be read again: it is unread or cached, and any uploaded files still exist."""
    was_read = getattr(request, "_read_started", False)
    kept = hasattr(request, "_body") or hasattr(request, "_post")
    return (kept or not was_read) and all(map(_can_read_again, _files(request)))


def start_over(request: HttpRequest, before: dict[str, Any]) -> None:
    """Restore the request to its state before the first attempt, except for its body.

    Everything else belongs to the failed attempt, such as the user object that the view may have modified.
    """
    body = {name: value for name, value in request.__dict__.items() if name in _BODY}
    request.__dict__.clear()
    request.__dict__.update(before, META=dict(before["META"]))
    request.__dict__.update(body)
    if "_body" in body:
        request._stream = io.BytesIO(body["_body"])
    for file in _files(request):
        file.seek(0)


def _can_read_again(file: Any) -> bool:
    if file.closed or not file.seekable():
        return False
    path = getattr(file, "temporary_file_path", None)  # of a large upload, which a storage may have moved away
    return path is None or Path(path()).exists()


def _files(request: HttpRequest) -> list[Any]:
    uploaded = getattr(request, "_files", None)
    return [file for _, files in uploaded.lists() for file in files] if uploaded else []
