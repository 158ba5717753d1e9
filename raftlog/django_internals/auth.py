"""The user that AuthenticationMiddleware loads lazily."""

import functools
from typing import Any

from django.apps import apps
from django.http import HttpRequest
from django.utils.functional import LazyObject, empty

from raftlog.utils.upstream import require

require(LazyObject, "_wrapped")


@functools.cache
def _require_user_cache() -> None:
    """Raise RuntimeError unless Django's middleware still caches the user under the expected name.

    This cannot be done on import, because Django's middleware imports models.
    """
    if apps.is_installed("django.contrib.auth"):
        from django.contrib.auth import middleware  # noqa: PLC0415

        require(middleware, "_acached_user")


def loaded_user(request: HttpRequest) -> Any:
    """Return the user, who may be anonymous, or None if nothing has loaded one yet. Runs no query."""
    _require_user_cache()
    attributes = vars(request)
    user: Any = attributes.get("user")
    while issubclass(type(user), LazyObject):  # isinstance() would load the user
        user = user._wrapped
    if user is not None and user is not empty:
        return user
    return attributes.get("_acached_user")  # request.auser() leaves request.user lazy
