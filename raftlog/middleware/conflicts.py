"""RetryConflictsMiddleware retries a request whose transaction conflicted (rule: retries).

All state is stored on the request, so the middleware is thread-safe.
"""

from django.http import HttpRequest, HttpResponse

from raftlog.client import effects
from raftlog.client.handling import is_retried
from raftlog.client.retry import arun_with_retries, run_with_retries
from raftlog.django_internals.http import call_on_close, has_read_body
from raftlog.middleware.recorded_request import RecordedRequest
from raftlog.middleware.unavailable import ServiceUnavailableMiddleware


class RetryConflictsMiddleware(ServiceUnavailableMiddleware):
    """Lets the transactions of requests run in parallel, and retries a request if one of them conflicts.

    Use this middleware instead of `ServiceUnavailableMiddleware`, whose work is included. Put this one first in
    `MIDDLEWARE`, so that the other middleware is retried too. Each attempt gets the request as the client sent it. A
    request that has done something irreversible is not retried, so the request's later transactions take the write lock
    instead. Only writes to a database and proposals count as irreversible: a retry repeats mails, payments and anything
    else outside the database.
    """

    def respond(self, request: HttpRequest) -> HttpResponse:
        if has_read_body(request):  # an earlier middleware has, so the request cannot be recorded
            return super().respond(request)
        recorded = RecordedRequest(request)

        def attempt() -> HttpResponse:
            recorded.rewind()
            return unless_placeholder(request, self.get_response(request))

        response = run_with_retries(attempt)
        call_on_close(response, recorded.close)  # the response may still read the body
        return response

    async def arespond(self, request: HttpRequest) -> HttpResponse:
        if has_read_body(request):
            return await super().arespond(request)
        recorded = RecordedRequest(request)

        async def attempt() -> HttpResponse:
            recorded.rewind()
            return unless_placeholder(request, await self.get_response(request))

        response = await arun_with_retries(attempt)
        call_on_close(response, recorded.close)
        return response

    def process_exception(self, request: HttpRequest, exception: Exception) -> HttpResponse | None:
        """Return a placeholder response if the request will be retried, so that Django reports no error."""
        if is_retried(exception):
            effects.note_conflict()
        if (work := effects.current()) is None or not work.must_retry:
            return super().process_exception(request, exception)
        request.raftlog_conflict = exception  # type: ignore[attr-defined]
        # 500, so that SessionMiddleware does not save the view's changes of the session.
        return HttpResponse(f"{exception}; retrying", status=500)


def unless_placeholder(request: HttpRequest, response: HttpResponse) -> HttpResponse:
    """Return the response of an attempt.

    Raises the conflict if that conflict got a placeholder, but no retry follows.
    """
    work, conflict = effects.current(), request.__dict__.get("raftlog_conflict")
    if conflict is not None and not (work and work.must_retry):
        raise conflict  # another thread has committed since, and the placeholder must not reach the client
    return response
