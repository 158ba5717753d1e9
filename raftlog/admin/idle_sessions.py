"""Keeps the requests that an open page makes by itself from extending the session, so that an idle logout works."""

from collections.abc import Callable
from functools import wraps
from typing import Any, Final

from django.conf import settings
from django.http import HttpRequest, HttpResponseBase

_AUTOMATIC_PARAMETERS: Final = ("since", "ticket", "refresh")


def is_automatic(request: HttpRequest) -> bool:
    return request.method == "GET" and any(name in request.GET for name in _AUTOMATIC_PARAMETERS)


def without_extending_session(view: Callable[..., HttpResponseBase]) -> Callable[..., HttpResponseBase]:
    """Wrap a page's view outside admin_view(), because a refused script keeps asking too."""

    @wraps(view)
    def wrapper(request: HttpRequest, **parameters: Any) -> HttpResponseBase:
        try:
            return view(request, **parameters)
        finally:
            if is_automatic(request):
                _discard_session_changes(request)

    return wrapper


def _discard_session_changes(request: HttpRequest) -> None:
    """Keep the request from saving its session or renewing the session's cookie.

    This also discards what middleware writes to the session, such as the time of the last request.
    """
    session: Any = getattr(request, "session", None)
    # A logout or a new key must reach the browser.
    if session is None or session.session_key != request.COOKIES.get(settings.SESSION_COOKIE_NAME):
        return
    # SessionMiddleware neither saves an empty session nor renews its cookie. It would delete the cookie instead, but
    # only if the request has one. Other middleware can still read the session.
    session.is_empty = lambda: True
    request.COOKIES.pop(settings.SESSION_COOKIE_NAME, None)
    session.save = _skip_save
    session.asave = _askip_save


def _skip_save(must_create: bool = False) -> None:
    pass


async def _askip_save(must_create: bool = False) -> None:
    pass
