"""The middleware that every project has, for the caller's language, time zone, URLs and actor.

It only sets context variables. Each call and each hook has a contextvars.Context of its own, so nothing is restored.
"""

import datetime
from contextlib import AbstractContextManager, nullcontext
from types import ModuleType

from django.conf import settings
from django.urls import get_script_prefix, get_urlconf, set_script_prefix, set_urlconf
from django.utils import timezone, translation

from raftlog.client import actor
from raftlog.commands.context import CommandContext
from raftlog.commands.middleware.base import CommandMiddleware


class CallerLanguage(CommandMiddleware):
    """Carries the caller's language. The value is a language code, or "" if translation is off."""

    name = "language"

    def capture(self) -> str:
        return translation.get_language() or ""

    def wrap(self, value: str, context: CommandContext) -> AbstractContextManager[None]:
        if not value:
            translation.deactivate_all()
        elif value != settings.LANGUAGE_CODE:  # activating a language loads its catalogs
            translation.activate(value)
        return nullcontext()


class CallerTimeZone(CommandMiddleware):
    """Carries the caller's time zone. The value is the zone's name, or an offset in seconds."""

    name = "time_zone"

    def capture(self) -> str | int:
        zone = timezone.get_current_timezone()
        if name := getattr(zone, "key", None):
            return str(name)
        offset = datetime.datetime.now(zone).utcoffset() or datetime.timedelta()
        return int(offset.total_seconds())

    def wrap(self, value: str | int, context: CommandContext) -> AbstractContextManager[None]:
        """Activate the caller's time zone. Raises ZoneInfoNotFoundError if this host lacks it."""
        if isinstance(value, int):
            timezone.activate(datetime.timezone(datetime.timedelta(seconds=value)))
        elif value != settings.TIME_ZONE:
            timezone.activate(value)
        return nullcontext()


class CallerUrls(CommandMiddleware):
    """Carries what reverse() depends on: the script prefix, and the name of the request's own URLconf or ""."""

    name = "urls"

    def capture(self) -> list[str] | None:
        prefix, urlconf = get_script_prefix(), get_urlconf()
        name = urlconf.__name__ if isinstance(urlconf, ModuleType) else urlconf
        if not isinstance(name, str) or name == getattr(settings, "ROOT_URLCONF", None):
            name = ""
        return [prefix, name] if prefix != "/" or name else None

    def wrap(self, value: list[str], context: CommandContext) -> AbstractContextManager[None]:
        prefix, urlconf = value
        set_script_prefix(prefix)
        set_urlconf(urlconf)
        return nullcontext()


class CallerActor(CommandMiddleware):
    """Carries the caller's actor.

    The value has the fields of an Actor. CommandBody.actor and write_set.actor_of() read it too.
    """

    name = "actor"

    def capture(self) -> list[str] | None:
        actor.load_user()
        found = actor.current_actor()
        return None if found is None else [found.user, found.request_id]

    def wrap(self, value: list[str], context: CommandContext) -> AbstractContextManager[None]:
        actor.activate(context.actor)
        return nullcontext()
