"""Template tags and filters for the cluster's admin pages: `{% load raftlog_cluster %}`. They are thread-safe."""

import re
from datetime import UTC, datetime, timedelta
from typing import Any

from django import template
from django.apps import apps
from django.utils.html import escape
from django.utils.safestring import SafeString
from django.utils.timesince import timesince
from django.utils.translation import gettext as _
from rich.filesize import decimal

from raftlog.operations.status import cells
from raftlog.utils import clock, hints

register = template.Library()
register.filter(cells.role_word)
register.filter(cells.snapshot_of)
register.filter(hints.for_playground)


@register.filter
def number_or_dash(value: Any) -> str:
    """Format a number with thousands separators, or return a dash for None."""
    if value is None:
        return "–"
    return f"{value:,}" if isinstance(value, int) else str(value)


@register.filter
def size_or_dash(value: Any) -> str:
    """Format bytes as `raft status` does, or return a dash if unknown. Templates pass "" for a missing variable."""
    return "–" if value in (None, "") else decimal(value)


@register.filter
def milliseconds(value: Any) -> str | None:
    """Format a duration given in seconds, or return None if it is unknown."""
    return cells.milliseconds(value or None)


@register.filter
def age(moment: datetime) -> str:
    """Like Django's `timesince`, which says "0 minutes" at first."""
    now = datetime.fromtimestamp(clock.wall_microseconds() / 1e6, UTC)
    return timesince(moment, now) if now - moment >= timedelta(minutes=1) else _("less than a minute")


@register.filter
def with_code(text: Any) -> SafeString:
    """Escape a message, and show what it has in backticks as code."""
    return SafeString(re.sub(r"`([^`]+)`", r"<code>\1</code>", escape(hints.for_playground(str(text)))))


@register.inclusion_tag("admin/raftlog/_breadcrumbs.html")
def breadcrumbs(title: str, parent: str = "", parent_view: str = "") -> dict[str, Any]:
    """Render a page's breadcrumbs. The admin has no template for them."""
    return {"app": apps.get_app_config("raftlog"), "parent": parent, "parent_view": parent_view, "title": title}
