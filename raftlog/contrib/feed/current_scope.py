"""Reloads the session and the user of an open WebSocket, which middleware loads only when the browser connects."""

from collections.abc import Mapping
from importlib import import_module
from types import SimpleNamespace
from typing import Any

from django.conf import settings
from django.contrib import auth
from django.db.models import Model

from raftlog.middleware.actor import SessionCopy


def current_scope(scope: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of an ASGI scope with its session and its user as they are now. Only reads the database."""
    current = dict(scope)
    if (session := scope.get("session")) is not None:
        current["session"] = import_module(settings.SESSION_ENGINE).SessionStore(session.session_key)
    user = scope.get("user")
    if user is None or not user.is_authenticated:
        return current
    if session is not None and auth.SESSION_KEY in session:
        stand_in: Any = SimpleNamespace(session=SessionCopy(current["session"].items()))
        current["user"] = auth.get_user(stand_in)
        if not current["user"].is_authenticated or current["user"] == user:
            return current
    # Other middleware has chosen the user, for example from a token.
    current["user"] = _reloaded(user) if isinstance(user, Model) else user
    return current


def _reloaded(user: Any) -> Any:
    """Return a new instance, because the old one caches its permissions. A new password ends the login."""
    from django.contrib.auth.models import AnonymousUser  # noqa: PLC0415  (a project may lack the app)

    found = user._meta.default_manager.filter(pk=user.pk).first()
    if found is None or not getattr(found, "is_active", True):
        return AnonymousUser()
    return found if getattr(found, "password", None) == getattr(user, "password", None) else AnonymousUser()
