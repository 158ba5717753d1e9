"""Carries the caller's language and time zone to its command and the command's hooks."""

from __future__ import annotations

import datetime

from django.conf import settings
from django.utils import timezone, translation

from raftlog.commands.codec import Locale


def current_locale() -> Locale:
    """Return what is active in the calling thread or task."""
    zone = timezone.get_current_timezone()
    if name := getattr(zone, "key", None):
        return Locale(translation.get_language(), name)
    offset = datetime.datetime.now(zone).utcoffset() or datetime.timedelta()
    return Locale(translation.get_language(), int(offset.total_seconds()))


def activate(locale: Locale) -> None:
    """Call this in a new contextvars.Context, so that nothing has to be restored.

    Raises ZoneInfoNotFoundError if this host lacks the time zone.
    """
    if locale.language is None:
        translation.deactivate_all()
    elif locale.language != settings.LANGUAGE_CODE:  # activating a language loads its catalogs
        translation.activate(locale.language)
    if isinstance(zone := locale.time_zone, int):
        timezone.activate(datetime.timezone(datetime.timedelta(seconds=zone)))
    elif zone != settings.TIME_ZONE:
        timezone.activate(zone)
