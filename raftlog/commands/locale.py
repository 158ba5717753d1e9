"""Carries the caller's language and time zone to its command and the command's hooks."""

from __future__ import annotations

import datetime
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from django.utils import timezone, translation

from raftlog.commands.codec import Locale


def current_locale() -> Locale:
    """Return what is active in the calling thread or task."""
    zone = timezone.get_current_timezone()
    if name := getattr(zone, "key", None):
        return Locale(translation.get_language(), name)
    offset = datetime.datetime.now(zone).utcoffset() or datetime.timedelta()
    return Locale(translation.get_language(), int(offset.total_seconds()))


@contextmanager
def activated(locale: Locale) -> Iterator[None]:
    """Raises ZoneInfoNotFoundError if this host lacks the time zone."""
    zone = locale.time_zone
    is_active = locale.language == translation.get_language()  # activating a language loads its catalogs
    with (
        nullcontext() if is_active else translation.override(locale.language),
        timezone.override(datetime.timezone(datetime.timedelta(seconds=zone)) if isinstance(zone, int) else zone),
    ):
        yield
