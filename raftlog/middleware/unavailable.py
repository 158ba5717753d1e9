"""Answers a request that this host could not serve: 503 if another host may take the request, otherwise 500.

A load balancer may resend a request after a 503, so that status is used only if nothing was changed or the method is
idempotent (RFC 9110, 9.2.2). The logged warning quotes the error, which tells the operator what to do.
"""

import json
import logging
import sys
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.apps import apps
from django.conf import settings
from django.core.exceptions import BadRequest, PermissionDenied, SuspiciousOperation
from django.core.signals import got_request_exception
from django.db import Error
from django.dispatch import receiver
from django.http import Http404, HttpRequest, HttpResponse
from django.template import TemplateDoesNotExist, loader
from django.utils.html import format_html
from django.utils.log import log_response
from django.utils.translation import get_language
from django.utils.translation import gettext as _

from raftlog.client import waits
from raftlog.client.effects import Effects
from raftlog.client.handling import is_retried, is_unavailable
from raftlog.client.request_name import name_of
from raftlog.client.retry import awrites_watched, writes_watched
from raftlog.middleware.base import Middleware
from raftlog.middleware.event_streams import end_when_drained
from raftlog.operations.status.probe_paths import PING
from raftlog.utils.log_fields import log_fields
lazy from raftlog.admin import outage as admin_outage  # a project may have no admin

logger = logging.getLogger("raftlog.middleware")

# Used if the project has that template, with `title`, `detail` and `status` in the context.
TEMPLATE: Final = "503.html"
RETRY_STATUS: Final = 425  # the only one that HAProxy can retry on, and that says that a request may be repeated
REPEATABLE: Final = frozenset({"GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"})
# Django answers these with a status below 500, so they do not explain a server error.
_CLIENT_ERRORS: Final = (BadRequest, Http404, PermissionDenied, SuspiciousOperation)

PAGE: Final = """<!doctype html>
<html lang="{language}">
<head><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<meta name="color-scheme" content="light dark"><title>{title}</title></head>
<body><h1>{title}</h1><p>{detail}</p></body>
</html>
"""


class ServiceUnavailableMiddleware(Middleware):
    """Answers 503 if a request cannot use the database, because of a failover, or a node or leader that is down.

    The response has `Retry-After`, so that a load balancer can send the request to another host, and uses your
    `503.html` template if there is one. Put the middleware first in `MIDDLEWARE`, so that it also covers the others.

    When `DEBUG` is on, each response gets a `Server-Timing` header with the time that the request spent waiting.

    The middleware also ends streams of server-sent events when `raft drain` has waited long enough for them, and
    answers `/raft/ping`, with which the node checks `RAFTLOG["WEB_SERVER"]`.
    """

    def handle(self, request: HttpRequest) -> HttpResponse:
        if request.path_info == PING:
            return HttpResponse(status=204)
        with Effects(can_restart=False) as effects, writes_watched(effects), waits.timed() as seconds:
            watch(request, effects)
            try:
                response = self.respond(request)
            except Error as error:  # the project's error page has run a query too
                if not (failure := as_outage(error, effects)):
                    raise
                response = without_error_page(request, failure, effects)
            if failure := explaining_failure(request, response, effects):
                response = unavailable(request, failure, effects)
        add_server_timing(response, seconds)
        end_when_drained(response)
        if balancer_asks_for_retry_status(request, response):
            use_retry_status(response)
        return response

    async def ahandle(self, request: HttpRequest) -> HttpResponse:
        if request.path_info == PING:
            return HttpResponse(status=204)
        with Effects(can_restart=False) as effects, waits.timed() as seconds:
            watch(request, effects)
            async with awrites_watched(effects):
                try:
                    response = await self.arespond(request)
                except Error as error:
                    if not (failure := as_outage(error, effects)):
                        raise
                    response = await sync_to_async(without_error_page)(request, failure, effects)
            if failure := explaining_failure(request, response, effects):
                response = await sync_to_async(unavailable)(request, failure, effects)  # it renders a template
        add_server_timing(response, seconds)
        end_when_drained(response)
        if balancer_asks_for_retry_status(request, response):
            use_retry_status(response)
        return response

    def respond(self, request: HttpRequest) -> HttpResponse:
        response: HttpResponse = self.get_response(request)
        return response

    async def arespond(self, request: HttpRequest) -> HttpResponse:
        response: HttpResponse = await self.get_response(request)
        return response

    def process_exception(self, request: HttpRequest, exception: Exception) -> HttpResponse | None:
        effects: Effects = request.raftlog_effects  # type: ignore[attr-defined]
        if failure := as_outage(exception, effects):
            return unavailable(request, failure, effects)
        if not isinstance(exception, _CLIENT_ERRORS):
            request.raftlog_own_error = exception  # type: ignore[attr-defined]
        return None


def watch(request: HttpRequest, effects: Effects) -> None:
    request.raftlog_effects = effects  # type: ignore[attr-defined]
    effects.expects_outage = lambda: is_in_admin(request) and admin_outage.lacks_majority(request)


def is_in_admin(request: HttpRequest) -> bool:
    match = request.resolver_match
    return match is not None and "admin" in match.app_names and apps.is_installed("django.contrib.admin")


def give_up(effects: Effects, failure: BaseException) -> None:
    """Record the request's failure and, unless it is one that gets retried, stop waiting for the cluster.

    The request has waited once. A log handler or an error page that uses the database must not wait again.
    """
    effects.record_failure(failure)
    if not is_retried(failure):
        effects.expects_outage = lambda: True


@receiver(got_request_exception)
def note_exception(request: HttpRequest | None = None, **kwargs: Any) -> None:
    """Record the exception of a request, either as an outage or as the project's own error.

    Django turns the exception of another middleware into a response without calling process_exception().
    """
    effects, error = getattr(request, "raftlog_effects", None), sys.exception()
    if effects is None or not isinstance(error, Exception):
        return
    if failure := as_outage(error, effects):
        give_up(effects, failure)
    else:
        vars(request).setdefault("raftlog_own_error", error)


def as_outage(exception: Exception, effects: Effects) -> BaseException | None:
    """Return the error to report if `exception` means that the database is unavailable, and otherwise None."""
    error: BaseException = exception
    if effects.failure is not None and exception.__cause__ and exception.__cause__ is effects.failure.__cause__:
        error = effects.failure  # raftlog's account of an error of the driver
    return error if is_unavailable(error) else None


def add_server_timing(response: HttpResponse, seconds: dict[waits.WaitEvent, float]) -> None:
    if settings.DEBUG and seconds:
        timings = [f"raftlog-{event};dur={1000 * total:.1f}" for event, total in seconds.items()]
        response["Server-Timing"] = ", ".join(filter(None, [response.get("Server-Timing"), *timings]))


def balancer_asks_for_retry_status(request: HttpRequest, response: HttpResponse) -> bool:
    is_refusal = response.status_code == 503 and hasattr(response, "raftlog_reports_outage")
    return is_refusal and request.headers.get("X-Raftlog-Retry-Status") == str(RETRY_STATUS)


def use_retry_status(response: HttpResponse) -> None:
    """Let HAProxy, which retries by the status alone, tell this 503 from a view's own. Its client still gets 503."""
    response.status_code = RETRY_STATUS
    response["X-Raftlog-Status"] = "503"


def explaining_failure(request: HttpRequest, response: HttpResponse, effects: Effects) -> BaseException | None:
    """Return the error that this response results from, if that error means that the database is unavailable."""
    failure = effects.failure
    return failure if failure is not None and is_unavailable(failure) and is_due_to_failure(request, response) else None


def is_due_to_failure(request: HttpRequest, response: HttpResponse) -> bool:
    """Return whether a failed query outside the view, such as saving the Django session, can explain the response."""
    if hasattr(request, "raftlog_own_error") or hasattr(response, "raftlog_reports_outage"):
        return False
    if response.status_code == 400:  # Django mistakes a session that cannot be saved for a deleted one
        session = getattr(request, "session", None)
        return session is not None and (session.modified or settings.SESSION_SAVE_EVERY_REQUEST)
    return response.status_code == 500


def without_error_page(request: HttpRequest, failure: BaseException, effects: Effects) -> HttpResponse:
    """Return the response to a request whose error page has met an outage, which must not hide the project's error."""
    own_error = getattr(request, "raftlog_own_error", None)
    if own_error is None:
        return unavailable(request, failure, effects)
    response = HttpResponse(plain_page(_("Server Error (500)"), ""), status=500)
    # Django logs an exception only after it has rendered the page.
    log_response(
        "%s: %s", response.reason_phrase, request.path, response=response, request=request, exception=own_error
    )
    return response


def unavailable(request: HttpRequest, error: BaseException, effects: Effects) -> HttpResponse:
    """Return the response to a request that failed with an error for which is_unavailable() is true."""
    give_up(effects, error)
    is_undone = not (effects.has_unknown_outcome or effects.count)
    if is_undone:
        title, detail = _("Service temporarily unavailable"), _("Nothing was changed. Please try again.")
    elif request.method in REPEATABLE:
        title, detail = _("Service temporarily unavailable"), _("Please try again.")
    else:
        title = _("The outcome of your request is unknown")
        detail = _("Please check whether your change was saved before you submit it again.")
    status = 503 if is_undone or request.method in REPEATABLE else 500
    name = name_of(request)
    fields = log_fields("request_refused", about=name, reason=str(error))
    logger.warning("%s failed with status %d: %s", name, status, error, extra=fields)
    shown = f"{detail} ({type(error).__name__}: {error})" if settings.DEBUG else detail
    if request.get_preferred_type(["application/problem+json", "application/json", "text/html"]) != "text/html":
        response = _problem(status, title, shown, retry=status == 503)
    else:
        explained = admin_outage.explain(request, title, detail) if is_in_admin(request) else None
        response = page(status, title, shown, explained)
    response.raftlog_reports_outage = True  # type: ignore[attr-defined]
    # Django would log it after the middleware has returned, with the whole timeout.
    log_response("%s: %s", response.reason_phrase, request.path, response=response, request=request)
    return response


def page(status: int, title: str, detail: str, content: str | None = None) -> HttpResponse:
    """Return an HTML error page."""
    content = content or project_page({"title": title, "detail": detail, "status": status}) or plain_page(title, detail)
    headers = {"Retry-After": "1"} if status == 503 else {}
    return HttpResponse(content, status=status, headers={"Cache-Control": "no-store", **headers})


def project_page(context: dict[str, Any]) -> str | None:
    """Return the project's page, or None if it has none or rendering fails, as a base template's queries may."""
    try:
        return loader.render_to_string(TEMPLATE, context)
    except Exception as error:
        if not (isinstance(error, TemplateDoesNotExist) and error.args == (TEMPLATE,)):
            text = "%s could not be rendered, so a plain page was sent. Fix the template, which must run no query"
            logger.exception(text, TEMPLATE, extra=log_fields("error_page_failed"))
        return None


def plain_page(title: str, detail: str) -> str:
    return format_html(PAGE, language=get_language() or settings.LANGUAGE_CODE, title=title, detail=detail)


def _problem(status: int, title: str, detail: str, *, retry: bool) -> HttpResponse:
    """Return a JSON problem details response (RFC 9457)."""
    content = json.dumps({"status": status, "title": title, "detail": detail})
    response = HttpResponse(content, status=status, content_type="application/problem+json")
    if retry:
        response["Retry-After"] = "1"
    return response
