"""The middleware ReadYourWrites lets users see their own writes, whichever host answers.

The client carries the index of its last write in a cookie or header.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from asgiref.sync import iscoroutinefunction, markcoroutinefunction, sync_to_async
from django.conf import settings
from django.core import signing
from django.http import HttpRequest, HttpResponse

from raftlog.client.effects import Written
from raftlog.client.propose import limits
from raftlog.client.reads import acatch_up, applied_here, catch_up, cluster_here
from raftlog.conf import load_settings
from raftlog.exceptions import ReadNotConfirmed

SALT: Final = "raftlog.read-your-writes"
LATE_HEADER: Final = "Raftlog-Late"


class ReadYourWrites:
    """A request waits until this host's database holds the user's last write. Synchronous and asynchronous.

    The response to a request that wrote carries the signed index of its last write, in a cookie and, for clients
    without cookies, in a header. They send it back under the same name.

    The next request waits for this index, at most RAFTLOG["READ_YOUR_WRITES_TIMEOUT"] seconds. If this host's node does
    not run, it does not wait. A request that is too late gets 503. If RAFTLOG["READ_YOUR_WRITES_LATE"] is "serve", it
    continues with the older state instead, and its response has the header Raftlog-Late.

    An index is ignored if another SECRET_KEY has signed it, or if it belongs to another cluster, or to this one before
    a restore. Writes made while a streaming response is sent do not count. Put this middleware after
    RetryConflictsMiddleware.
    """

    sync_capable = True
    async_capable = True

    # A subclass may set these. No field changes after __init__, so all threads share one object without a lock.
    cookie_name = "raftlog_written"
    header_name = "Raftlog-Written"
    max_age = 3600  # seconds; no host should be further behind

    def __init__(self, get_response: Callable[[HttpRequest], Any]) -> None:
        self.get_response = get_response
        options = load_settings()
        self.timeout = options.read_your_writes_timeout
        self.refuses_late = options.read_your_writes_late == "refuse"
        self.is_async = iscoroutinefunction(get_response)
        if self.is_async:
            markcoroutinefunction(self)

    def __call__(self, request: HttpRequest) -> HttpResponse | Awaitable[HttpResponse]:
        if self.is_async:
            return self._answer_async(request)
        mark = self._mark_of(request)
        index, timeout = self._lacking(mark) if mark else (0, 0.0)
        late = None
        try:
            if index:
                catch_up(index, timeout)
        except ReadNotConfirmed as error:
            late = error
            if self.refuses_late:
                return self._refusal(late)
        with Written() as written:
            response: HttpResponse = self.get_response(request)
        return self._marked(response, written.index, late)

    async def _answer_async(self, request: HttpRequest) -> HttpResponse:
        mark = self._mark_of(request)
        index, timeout = await sync_to_async(self._lacking)(mark) if mark else (0, 0.0)
        late = None
        try:
            if index:
                await acatch_up(index, timeout)
        except ReadNotConfirmed as error:
            late = error
            if self.refuses_late:
                return self._refusal(late)
        with Written() as written:
            response: HttpResponse = await self.get_response(request)
        return await sync_to_async(self._marked)(response, written.index, late) if written.index or late else response

    def _mark_of(self, request: HttpRequest) -> tuple[str, int] | None:
        """(cluster id, index) of this user's last write. None: the request has none, or its signature is invalid."""
        text = request.headers.get(self.header_name) or request.COOKIES.get(self.cookie_name)
        try:
            match signing.loads(text, salt=SALT, max_age=self.max_age) if text else None:
                case [str(cluster_id), int(index)]:
                    return cluster_id, index
        except signing.BadSignature:
            return None
        return None

    def _lacking(self, mark: tuple[str, int]) -> tuple[int, float]:
        """The index that this host still lacks, and the seconds to wait for it; 0: it lacks none."""
        cluster_id, index = mark
        if cluster_id != cluster_here() or applied_here(limits().alias) >= index:
            return 0, 0.0
        from raftlog.node.run import is_listening  # it loads a whole node, which few requests need

        return index, self.timeout if is_listening(load_settings()) else 0.0

    def _refusal(self, late: ReadNotConfirmed) -> HttpResponse:
        text = f"This server has not yet seen your last change. Try again in a moment. ({late})"
        return HttpResponse(text, status=503, content_type="text/plain", headers={"Retry-After": "1"})

    def _marked(self, response: HttpResponse, index: int, late: Exception | None) -> HttpResponse:
        if late is not None:
            response.headers[LATE_HEADER] = str(late)
        if index:
            mark = signing.dumps((cluster_here(), index), salt=SALT)
            response.headers[self.header_name] = mark
            response.set_cookie(
                self.cookie_name,
                mark,
                max_age=self.max_age,
                path=settings.SESSION_COOKIE_PATH,
                domain=settings.SESSION_COOKIE_DOMAIN,
                secure=settings.SESSION_COOKIE_SECURE,
                httponly=True,
                samesite="Lax",
            )
        return response
