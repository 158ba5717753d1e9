"""Template tags and filters for the cluster's admin pages: `{% load raftlog_cluster %}`. They are thread-safe."""

import re
from datetime import UTC, datetime, timedelta
from typing import Any

from django import template
from django.apps import apps
from django.template.base import NodeList, Parser, Token
from django.template.defaultfilters import date
from django.urls import NoReverseMatch, reverse
from django.utils import timezone
from django.utils.html import escape
from django.utils.safestring import SafeString
from django.utils.timesince import timesince
from rich.filesize import decimal

from raftlog.operations.status import cells
from raftlog.utils import clock, hints
from raftlog.utils.english import in_english

register = template.Library()
register.filter(cells.has_diverged)
register.filter(cells.member_state)
register.filter(cells.snapshot_of)
register.filter(hints.for_playground)


class EnglishNode(template.Node):
    def __init__(self, nodelist: NodeList) -> None:
        self.nodelist = nodelist

    def render(self, context: template.Context) -> SafeString:
        root, used_l10n = _admin_root(context), context.use_l10n
        context.use_l10n = False
        try:
            with in_english():
                markup, english_root = str(self.nodelist.render(context)), _admin_root(context)
        finally:
            context.use_l10n = used_l10n
        # Under i18n_patterns(), a URL that was reversed in English would switch the site's language, or not exist.
        for attribute in ("href", "action"):
            markup = markup.replace(f' {attribute}="{english_root}', f' {attribute}="{root}')
        return SafeString(markup)


def _admin_root(context: template.Context) -> str:
    """Return the URL of the request's admin site in the active language, or "" outside the admin."""
    site_name = getattr(getattr(context, "request", None), "current_app", None)
    try:
        return escape(reverse("admin:index", current_app=site_name)) if site_name else ""
    except NoReverseMatch:
        return ""


@register.tag
def english(parser: Parser, token: Token) -> EnglishNode:
    """Render everything up to `{% endenglish %}` in English, and without the site's formats (utils/english.py)."""
    nodelist = parser.parse(["endenglish"])
    parser.delete_first_token()
    return EnglishNode(nodelist)


@register.filter
def number_or_dash(value: Any) -> str:
    """Format a number with thousands separators, or return a dash for None."""
    if value is None:
        return "–"
    return f"{value:,}" if isinstance(value, int) else str(value)


@register.filter
def cell(value: Any) -> str:
    """Format a value of one of raftlog's own tables as the pages format their other times and numbers."""
    if isinstance(value, datetime):
        return date(timezone.template_localtime(value), "Y-m-d H:i:sO")  # type: ignore[attr-defined]
    return str(value) if isinstance(value, bool) else number_or_dash(value)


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
    """Return the time since `moment` like Django's `timesince`, but "less than a minute" instead of "0 minutes"."""
    now = datetime.fromtimestamp(clock.wall_seconds(), UTC)
    return timesince(moment, now) if now - moment >= timedelta(minutes=1) else "less than a minute"


@register.filter
def with_code(text: Any) -> SafeString:
    """Escape a message, and show what it has in backticks as code."""
    return SafeString(re.sub(r"`([^`]+)`", r"<code>\1</code>", escape(hints.for_playground(str(text)))))


@register.inclusion_tag("admin/raftlog/_breadcrumbs.html")
def breadcrumbs(title: str, parent: str = "", parent_view: str = "") -> dict[str, Any]:
    """Render a page's breadcrumbs. The admin has no template for them."""
    return {"app": apps.get_app_config("raftlog"), "parent": parent, "parent_view": parent_view, "title": title}
