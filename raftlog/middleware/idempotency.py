"""IdempotencyMiddleware runs a request once per `Idempotency-Key` and replays the response for repeats.

The header follows the draft of the IETF httpapi working group.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import os
import re
import threading
from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.http import HttpRequest, HttpResponse
from django.urls import Resolver404, resolve
from django.utils.translation import gettext as _

from raftlog.client import propose
from raftlog.client.handling import is_unavailable
from raftlog.client.request_name import name_of
from raftlog.commands.idempotency_key import IdempotencyName
from raftlog.commands.idempotent_transaction import idempotent, look_up
from raftlog.commands.middleware.capturing import key_namespace
from raftlog.commands.numbered_keys import NumberedKeys
from raftlog.django_internals.sessions import SessionState
from raftlog.django_internals.transactions import needs_rollback, non_atomic_aliases
from raftlog.exceptions import (
    IdempotencyKeyReused,
    InvalidArguments,
    OutcomeUnknown,
    RetryableError,
    SessionExpired,
    TransactionConflict,
)
from raftlog.exceptions.base import NotInLog
from raftlog.exceptions.database import DatabaseLocked
from raftlog.middleware.base import Middleware
from raftlog.middleware.unavailable import problem
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.middleware")

# Status codes after which the client may retry, later or with a new login or CSRF token. Like any 5xx, these responses
# are not recorded, and the view's writes are rolled back.
RETRIABLE: Final = frozenset({401, 403, 408, 409, 423, 425, 429})
FORMS: Final = ("application/x-www-form-urlencoded", "multipart/form-data")
CSRF_FIELD: Final = "csrfmiddlewaretoken"  # its value differs each time a form is rendered
# The scope that all clients without credentials share. Their requests run once, but no response is recorded.
ANONYMOUS: Final = "anonymous"
# Of the keys that Django issues. A shorter cookie may be a placeholder that many clients send, such as "undefined".
MIN_SESSION_KEY_LENGTH: Final = 32

# The handling of a request, which is the same for synchronous and asynchronous views. If the view must run, the
# generator yields a context to run the view in, and is sent the view's response. The generator returns the response for
# the client.
Steps = Generator[AbstractContextManager[None], HttpResponse, HttpResponse]


class IdempotencyMiddleware(Middleware):
    """Replays the recorded response, without running the view, if a request's `Idempotency-Key` was used before.

    Put this middleware after `AuthenticationMiddleware`, so that each user has their own keys. Like `ATOMIC_REQUESTS`,
    the middleware runs the view in a transaction. That transaction also records the response, so either both commit or
    neither does. An invalid key gets a 400 response, and a key that was used for a different request gets 422. A client
    without credentials gets 409 for a repeat, because nothing shows that the same client has sent the first request.

    A view marked with `@transaction.non_atomic_requests` runs outside a transaction. The view's commands get keys
    derived from the request's key, so that they are not applied again if the view is repeated.

    Only writes to the replicated database are covered. A repeat may write to any other database again.

    Subclass the middleware to change the attributes or override `scope()`. One instance is shared by all threads.

    Attributes:
        header: The request header that carries the key.
        credential_headers: A regular expression that finds the headers that identify a client, by their names.
        methods: The HTTP methods to handle.
        recorded_headers: The response headers to record. Cookies are never recorded.
        max_body_bytes: For a larger or streaming response, only the status and headers are recorded.
        timeout: Seconds that a request waits while this process handles another with the same key, before getting 409.
    """

    header: str = "Idempotency-Key"
    credential_headers: re.Pattern[str] = re.compile("auth|credential|key|password|secret|token", re.IGNORECASE)
    methods: frozenset[str] = frozenset({"POST", "PUT", "PATCH", "DELETE"})
    recorded_headers: tuple[str, ...] = (
        "Content-Type",
        "Content-Language",
        "Content-Disposition",
        "Location",
        "ETag",
        "Last-Modified",
        "Cache-Control",
        "Vary",
    )
    max_body_bytes: int = 64 * 1024
    timeout: float = 5.0

    def handle(self, request: HttpRequest) -> HttpResponse:
        if not self._has_key(request):
            return self.get_response(request)  # type: ignore[no-any-return]
        with closing(self._steps(request)) as steps:
            step = _advance(steps, None)
            while isinstance(step, AbstractContextManager):
                with step:
                    response = self.get_response(request)
                step = _advance(steps, response)
            return step

    async def ahandle(self, request: HttpRequest) -> HttpResponse:
        """The steps run in the thread of the view's queries, so the view shares their transaction."""
        if not self._has_key(request):
            return await self.get_response(request)  # type: ignore[no-any-return]
        steps = self._steps(request)
        try:
            step = await sync_to_async(_advance)(steps, None)
            while isinstance(step, AbstractContextManager):
                with step:
                    response = await self.get_response(request)
                step = await sync_to_async(_advance)(steps, response)
            return step
        except BaseException:
            # Django cancels the view if its client disconnects. The rollback must not be cancelled too.
            await asyncio.shield(sync_to_async(steps.close)())
            raise

    def _has_key(self, request: HttpRequest) -> bool:
        return request.method in self.methods and self.header in request.headers

    def _steps(self, request: HttpRequest) -> Steps:
        try:
            name = IdempotencyName(self.scope(request), unquoted(request.headers[self.header]))
            name.asking()
        except InvalidArguments as error:
            return problem(400, f"The header {self.header} is not a valid idempotency key", str(error))
        fingerprint = request_fingerprint(request)
        lacks_session = getattr(getattr(request, "session", None), "session_key", "") is None
        with _running.alone(name.within(key_namespace()), self.timeout) as is_alone:
            response = (yield from self._answer(request, name, fingerprint)) if is_alone else still_running()
        if lacks_session and not is_final(response):
            _keep_session_cookie(request)
        return response

    def process_exception(self, request: HttpRequest, exception: Exception) -> HttpResponse | None:
        """Note that the view raised, such as Http404, so that the view's writes roll back as under ATOMIC_REQUESTS."""
        request.raftlog_view_has_raised = True  # type: ignore[attr-defined]
        if isinstance(exception, DatabaseLocked) and self._has_key(request):
            return _locked(request, exception)
        return None

    def scope(self, request: HttpRequest) -> str:
        """Return the owner of the request's key, in up to 200 characters. Responses are only replayed to their owner.

        The default is the user, or else the client's Django session and `credential_headers`, or else the client's CSRF
        cookie. A client that has none of these gets the scope `"anonymous"`, in which no response is replayed. Never
        use the IP address, because all clients behind a proxy share one.
        """
        user = getattr(request, "user", None)
        if user is not None and user.is_authenticated:
            return f"user {user.pk}"
        if credentials := self._credentials(request):
            digest = hashlib.blake2b(json.dumps(credentials, sort_keys=True).encode(), digest_size=16)
            return f"client {digest.hexdigest()}"
        return ANONYMOUS

    def _credentials(self, request: HttpRequest) -> dict[str, str]:
        # The CSRF token differs each time a page is rendered, unlike the secret in the CSRF cookie.
        ignored = (self.header.lower(), settings.CSRF_HEADER_NAME.removeprefix("HTTP_").replace("_", "-").lower())
        found = {
            name.lower(): value
            for name, value in request.headers.items()
            if value and self.credential_headers.search(name) and name.lower() not in ignored
        }
        if session_key := _session_key(request):
            found["session cookie"] = session_key
        if not found and (csrf_secret := request.COOKIES.get(settings.CSRF_COOKIE_NAME)):
            found["CSRF cookie"] = csrf_secret
        return found

    def _answer(self, request: HttpRequest, name: IdempotencyName, fingerprint: Any) -> Steps:
        try:
            if is_atomic(request):
                return (yield from self._in_a_transaction(request, name, fingerprint))
            return (yield from self._outside(request, name, fingerprint))
        except IdempotencyKeyReused as error:
            return problem(422, "This idempotency key was used for another request", str(error))
        except DatabaseLocked as error:
            return _locked(request, error)
        except SessionExpired:  # not an outage, so the status is 500
            raise
        except (NotInLog, OutcomeUnknown) as error:
            _log_repeatable(request, error)
            is_known = isinstance(error, NotInLog) and not hasattr(request, "raftlog_is_committed")
            title = _("Nothing was changed") if is_known else _("The outcome of your request is unknown")
            return problem(503, title, _("Retry with the same key."), retry=True)

    def _in_a_transaction(self, request: HttpRequest, name: IdempotencyName, fingerprint: Any) -> Steps:
        """Run the view and record its response in one transaction."""
        response: HttpResponse | None = None
        # SessionMiddleware must not save the changes of a view that was rolled back.
        session_before = SessionState(getattr(request, "session", None))
        with ExitStack() as block:
            try:
                once = block.enter_context(idempotent(name.key, scope=name.scope, request_fingerprint=fingerprint))
            except TransactionConflict as conflict:
                if is_unavailable(conflict):
                    raise
                return still_running()
            if not once.is_repeat:
                # A hook of the view may raise NotProposed after the commit.
                transaction.on_commit(lambda: setattr(request, "raftlog_is_committed", True), propose.limits().alias)
                # A command that the view proposes from another thread is outside the transaction, so it needs a key.
                response = yield NumberedKeys(name.scope, name.key).in_use()
                # Django rolls back a broken transaction, whatever the view's response says.
                is_broken = needs_rollback(connections[propose.limits().alias])
                has_raised = getattr(request, "raftlog_view_has_raised", False)
                if is_broken or has_raised or not is_final(response):
                    once.discard()
                else:
                    once.result = self._recorded(name, response)
        if not once.is_repeat:
            assert response is not None
            return response
        if response is not None:  # another request committed first, and this transaction was rolled back
            response.close()
            session_before.restore()
        return replayed(once.result)

    def _outside(self, request: HttpRequest, name: IdempotencyName, fingerprint: Any) -> Steps:
        """Run the view outside a transaction, and record its response afterwards."""
        earlier = look_up(name, fingerprint, propose.limits().alias)
        if earlier.is_repeat:
            return replayed(earlier.result)
        keys = NumberedKeys(name.scope, name.key)
        response = yield keys.in_use()
        if not is_final(response):
            return response
        # Another run has got further, so the view may have refused because of that run's effects, such as a payment.
        if response.status_code >= 400 and _is_used(keys.next_name()):
            return still_running()
        try:
            with idempotent(name.key, scope=name.scope, request_fingerprint=fingerprint) as once:
                if not once.is_repeat:
                    once.result = self._recorded(name, response)
        except (NotInLog, OutcomeUnknown, RetryableError) as error:
            logger.warning(
                "the response to %s was not recorded: %s. A repeat will run the view again, "
                "but not its commands, which have their own keys",
                name_of(request),
                error,
                extra=log_fields("response_not_recorded", about=name_of(request), reason=str(error)),
            )
            return response
        if once.is_repeat and once.result is not None:  # an overlapping request has recorded its response first
            response.close()
            return replayed(once.result)
        return response

    def _recorded(self, name: IdempotencyName, response: HttpResponse) -> dict[str, Any] | None:
        """Return the parts of a response that are stored."""
        if name.scope == ANONYMOUS:
            return None
        is_kept = not response.streaming and len(response.content) <= self.max_body_bytes
        # A compressed body is unreadable without its encoding, whichever headers a subclass records.
        headers = (*self.recorded_headers, "Content-Encoding") if is_kept else self.recorded_headers
        return {
            "status": response.status_code,
            "headers": {name: response[name] for name in headers if name in response},
            "body": response.content if is_kept else None,
        }


def _advance(steps: Steps, response: HttpResponse | None) -> AbstractContextManager[None] | HttpResponse:
    """Return what the generator yields or returns next."""
    try:
        return next(steps) if response is None else steps.send(response)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]


def _session_key(request: HttpRequest) -> str | None:
    """Prefer the cookie, because a repeat finds no session if the first run has replaced it, as login() does."""
    session = getattr(request, "session", None)
    if session is None:
        return None
    cookie = request.COOKIES.get(settings.SESSION_COOKIE_NAME) or getattr(request, "raftlog_session_cookie", "")
    return cookie if len(cookie) >= MIN_SESSION_KEY_LENGTH else getattr(session, "session_key", None)


def _keep_session_cookie(request: HttpRequest) -> None:
    """Hide an ended session's cookie from SessionMiddleware, which would delete it and so change the repeat's scope.

    The request remembers the value, because RetryConflictsMiddleware may run that request again.
    """
    if cookie := request.COOKIES.pop(settings.SESSION_COOKIE_NAME, None):
        request.raftlog_session_cookie = cookie  # type: ignore[attr-defined]


def is_final(response: HttpResponse) -> bool:
    """Return whether the response should be recorded for repeats."""
    return response.status_code < 500 and response.status_code not in RETRIABLE


def _is_used(name: IdempotencyName) -> bool:
    try:
        return look_up(name, None, propose.limits().alias).is_repeat
    except IdempotencyKeyReused:
        return True


def _log_repeatable(request: HttpRequest, error: Exception) -> None:
    logger.warning(
        "%s with an idempotency key: %s. The client may repeat the request with the same key",
        name_of(request),
        error,
        extra=log_fields("response_not_recorded", about=name_of(request), reason=str(error)),
    )


def _locked(request: HttpRequest, error: DatabaseLocked) -> HttpResponse:
    """SQLite's write lock may be held by an earlier request with the same key, which may yet succeed."""
    _log_repeatable(request, error)
    return problem(503, _("The outcome of your request is unknown"), _("Retry with the same key."), retry=True)


def still_running() -> HttpResponse:
    return problem(409, "A request with this idempotency key is being processed", "Try again.", retry=True)


def replayed(recorded: dict[str, Any] | None) -> HttpResponse:
    """Build the response to a repeated request."""
    if recorded is None:
        detail = "It was not run again. Its response is only replayed to a client with a Django session or credentials."
        return problem(409, "A request with this idempotency key has already been processed", detail)
    body, headers = recorded["body"], recorded["headers"]
    response = HttpResponse(body or b"", status=recorded["status"], headers=headers)
    if "Content-Type" not in headers:
        del response["Content-Type"]
    response["Idempotency-Replayed"] = "true"
    if body is None:
        response["Idempotency-Body-Omitted"] = "true"
    return response


def unquoted(value: str) -> str:
    """Strip the quotes that the draft requires but most clients omit."""
    value = value.strip()
    return value[1:-1] if len(value) > 1 and value[0] == value[-1] == '"' else value


def request_fingerprint(request: HttpRequest) -> list[Any]:
    """Return what a repeat must match: the method, path, query and body. Forms are compared field by field."""
    what: list[Any] = [request.method, request.get_full_path()]
    if request.method == "POST" and request.content_type in FORMS:
        fields = {name: values for name, values in request.POST.lists() if name != CSRF_FIELD}
        files = {name: [_described(file) for file in files] for name, files in request.FILES.lists()}
        return [*what, fields, files]
    return [*what, request.content_type, request.body]


def _described(file: Any) -> list[Any]:
    digest = hashlib.blake2b(digest_size=16)
    for chunk in file.chunks():
        digest.update(chunk)
    file.seek(0)
    return [file.name, file.size, digest.digest()]


def is_atomic(request: HttpRequest) -> bool:
    """Return whether the request's view may run in a transaction."""
    try:
        view = resolve(request.path_info, getattr(request, "urlconf", None)).func
    except Resolver404:
        return True
    alias = propose.limits().alias
    exempt = non_atomic_aliases(view)
    if alias in exempt:
        return False
    # Without `using`, the decorator names "default". That counts too, unless Django opens a transaction anyway.
    return DEFAULT_DB_ALIAS not in exempt or bool(connections[alias].settings_dict["ATOMIC_REQUESTS"])


class _Running:
    """The keys of the requests that this process is handling. A second request with such a key waits."""

    def __init__(self) -> None:
        # Protects `_names`, which only alone() changes, and wakes the requests that wait for one of them.
        self._changed = threading.Condition()
        self._names: set[IdempotencyName] = set()

    @contextmanager
    def alone(self, name: IdempotencyName, timeout: float) -> Iterator[bool]:
        """Hold the key exclusively in this process. Yields False if the key is still taken after `timeout` seconds."""
        with self._changed:
            is_alone = self._changed.wait_for(lambda: name not in self._names, timeout)
            if is_alone:
                self._names.add(name)
        try:
            yield is_alone
        finally:
            if is_alone:
                with self._changed:
                    self._names.discard(name)
                    self._changed.notify_all()


_running: Final = _Running()
# A forked child has none of the parent's requests.
if hasattr(os, "register_at_fork"):  # not on Windows
    os.register_at_fork(after_in_child=_running.__init__)  # type: ignore[misc]
