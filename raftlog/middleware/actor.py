"""ActorMiddleware records the user and the ID of a request in the entries that the request writes.

Django loads `request.user` on first use, and a commit must not run a query. The actor therefore uses the user that the
request has loaded. If it has loaded none, the user is looked up before the first command or the first
statement that writes (backends/actor_cursor.py).
"""

import re
import uuid
from types import SimpleNamespace
from typing import Any, Final

from django.http import HttpRequest, HttpResponse
lazy from django.contrib.auth import get_user  # a project may have no users

from raftlog.apply.transactions.write_set import MAX_REQUEST_ID, MAX_USER
from raftlog.client.actor import Actor, acting_as
from raftlog.django_internals.auth import loaded_user
from raftlog.middleware.base import Middleware

REQUEST_ID: Final = re.compile(rf"[\w.:=+/@-]{{1,{MAX_REQUEST_ID}}}", re.ASCII)


class ActorMiddleware(Middleware):
    """Records the request's user and ID in its commands and transactions.

    Put this after `AuthenticationMiddleware`. The user is `request.user` at the time of each call or commit, so the
    recorded user follows `login()` and `logout()`. A request that writes nothing runs no additional query.

    The request ID is the header `X-Request-ID` if that has 1 to 200 letters, digits or characters of `._:=+/@-`, and a
    random ID otherwise. A client can choose the ID, unless your proxy sets the header.
    """

    def handle(self, request: HttpRequest) -> HttpResponse:
        with acting_as(RequestActor(request)):
            response: HttpResponse = self.get_response(request)
        return response

    async def ahandle(self, request: HttpRequest) -> HttpResponse:
        with acting_as(RequestActor(request)):
            response: HttpResponse = await self.get_response(request)
        return response


class RequestActor:
    """Implements client.actor.LazyActor."""

    def __init__(self, request: HttpRequest) -> None:
        self._request = request
        given = request.META.get("HTTP_X_REQUEST_ID", "")
        self._request_id = given if REQUEST_ID.fullmatch(given) else uuid.uuid4().hex
        self._user: Any = None  # the result of load_user()
        self._is_loading = False  # a cache in the database writes while the session is loaded

    def needs_user(self) -> bool:
        attributes = vars(self._request)
        can_load = "user" in attributes and "session" in attributes and not self._is_loading
        return can_load and self._known_user() is None

    def load_user(self) -> None:
        self._is_loading = True
        try:
            stand_in: Any = SimpleNamespace(session=SessionCopy(self._request.session.items()))
            self._user = get_user(stand_in)
        finally:
            self._is_loading = False

    def get(self) -> Actor:
        key = getattr(self._known_user(), "pk", None)
        return Actor("" if key is None or len(str(key)) > MAX_USER else str(key), self._request_id)

    def _known_user(self) -> Any:
        """Return the user, who may be anonymous, or None if nothing has loaded one yet."""
        user = loaded_user(self._request)
        return self._user if user is None else user


class SessionCopy(dict[str, Any]):
    """Lets get_user() verify a Django session without replacing it: the next write may be the session's save()."""

    def flush(self) -> None:
        self.clear()

    def cycle_key(self) -> None:
        """Do nothing. The request itself replaces the session's key, if it loads its user."""
