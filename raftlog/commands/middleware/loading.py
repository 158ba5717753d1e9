"""Loads the middleware that RAFTLOG["COMMAND_MIDDLEWARE"] lists."""

import functools
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.dispatch import receiver
from django.utils.module_loading import import_string

from raftlog.commands.middleware.base import CommandMiddleware
from raftlog.commands.middleware.builtin import CallerActor, CallerLanguage, CallerTimeZone, CallerUrls
from raftlog.conf import current_settings

type Chain = tuple[CommandMiddleware, ...]  # outermost first

# For raftlog's own commands. A lock must be renewed whatever the project's middleware does, but the log still has to
# say who has released one by force.
ACTOR_ONLY: Final[Chain] = (CallerActor(),)
BUILT_IN: Final[Chain] = (CallerLanguage(), CallerTimeZone(), CallerUrls(), *ACTOR_ONLY)


@functools.cache
def configured() -> Chain:
    """Return the middleware of the project's commands. Raises ImproperlyConfigured."""
    chain = list(BUILT_IN)
    for path in current_settings().command_middleware:
        middleware = _load(path)
        if any(other.name == middleware.name for other in chain):
            raise _invalid(path, f"has the name {middleware.name!r}, which is taken. Give it another name")
        chain.append(middleware)
    return tuple(chain)


def has_project_middleware(chain: Chain) -> bool:
    return chain[-1] not in BUILT_IN


@receiver(setting_changed)
def _forget_configured(*, setting: str, **kwargs: Any) -> None:
    if setting == "RAFTLOG":
        configured.cache_clear()


def _load(path: str) -> CommandMiddleware:
    try:
        kind = import_string(path)
    except ImportError as error:
        raise _invalid(path, f"cannot be imported: {error}") from error
    if not (isinstance(kind, type) and issubclass(kind, CommandMiddleware)):
        raise _invalid(path, "is not a subclass of raftlog.CommandMiddleware")
    try:
        middleware = kind()
    except TypeError as error:
        raise _invalid(path, f"cannot be instantiated: {error}") from error
    if not (isinstance(middleware.name, str) and middleware.name):
        raise _invalid(path, "has no name. Set its attribute `name` to a string")
    return middleware


def _invalid(path: str, reason: str) -> ImproperlyConfigured:
    return ImproperlyConfigured(f"{path!r} in RAFTLOG['COMMAND_MIDDLEWARE'] {reason}.")
