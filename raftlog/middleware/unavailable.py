"""Makes the response to a request that could not write on this host: 503 if another host may take it, else 500.

After a 503, a load balancer may send the request to another host. So there is a 503 only if nothing was done, or if the
method may be repeated (RFC 9110, 9.2.2).

These functions run on the request's thread. The logged warning quotes the error, which tells the operator what to do.
"""

from __future__ import annotations

import json
import logging
from typing import Final

from django.conf import settings
from django.http import HttpRequest, HttpResponse
from django.template import TemplateDoesNotExist, loader
from django.utils.html import format_html

from raftlog.client.effects import Effects
from raftlog.client.exceptions import DatabaseMissing
from raftlog.exceptions import (
    CommandNotSupported,
    ConfigurationChangeRefused,
    NotProposed,
    OutcomeUnknown,
    PayloadTooLarge,
    ReadNotConfirmed,
)
from raftlog.log_fields import log_fields

logger = logging.getLogger("raftlog.middleware")

TEMPLATE: Final = "503.html"  # the project's own, if it has one; it gets `title`, `detail` and `status`
REPEATABLE: Final = frozenset({"GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"})
UNAVAILABLE: Final = (NotProposed, OutcomeUnknown, ReadNotConfirmed, DatabaseMissing)
# No host accepts these, now or later. The request or the project is at fault.
DETERMINISTIC: Final = (PayloadTooLarge, CommandNotSupported, ConfigurationChangeRefused)

PAGE: Final = """<!doctype html>
<html lang="en">
<head><meta charset="utf-8"><meta name="viewport" content="width=device-width"><title>{title}</title></head>
<body><h1>{title}</h1><p>{detail}</p></body>
</html>
"""


def is_unavailable(error: BaseException | None) -> bool:
    """Whether the log was out of reach or did not answer. Another host may do better."""
    return isinstance(error, UNAVAILABLE) and not any(
        isinstance(each, DETERMINISTIC) for each in (error, error.__cause__)
    )


def unavailable(request: HttpRequest, error: BaseException, effects: Effects) -> HttpResponse:
    """The response to a request that ended in `error`, for which is_unavailable() is true."""
    is_undone = not isinstance(error, OutcomeUnknown) and not effects.count
    if is_undone:
        title, detail = "This cannot be done at the moment", "Nothing was changed. Please try again."
    elif request.method in REPEATABLE:
        title, detail = "This cannot be done at the moment", "Please try again."
    else:
        title = "It is not known whether this was done"
        detail = "Please check whether your change is there before you send it again."
    status = 503 if is_undone or request.method in REPEATABLE else 500
    logger.warning(
        "%s %s is answered with %d: %s",
        request.method,
        request.path,
        status,
        error,
        extra=log_fields("request_refused", about=f"{request.method} {request.path}", reason=str(error)),
    )
    if settings.DEBUG:
        detail = f"{detail} ({type(error).__name__}: {error})"
    if request.get_preferred_type(["application/problem+json", "application/json", "text/html"]) != "text/html":
        return problem(status, title, detail, retry=status == 503)
    return page(status, title, detail)


def page(status: int, title: str, detail: str) -> HttpResponse:
    """A response for people."""
    context = {"title": title, "detail": detail, "status": status}
    try:
        content = loader.render_to_string(TEMPLATE, context)
    except TemplateDoesNotExist:
        content = format_html(PAGE, **context)
    headers = {"Retry-After": "1"} if status == 503 else {}
    return HttpResponse(content, status=status, headers={"Cache-Control": "no-store", **headers})


def problem(status: int, title: str, detail: str, *, retry: bool = False) -> HttpResponse:
    """A response for programs (RFC 9457)."""
    content = json.dumps({"status": status, "title": title, "detail": detail})
    response = HttpResponse(content, status=status, content_type="application/problem+json")
    if retry:
        response["Retry-After"] = "1"
    return response
