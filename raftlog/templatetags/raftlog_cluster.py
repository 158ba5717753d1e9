"""Filters for the admin's pages about the cluster: `{% load raftlog_cluster %}`. Any thread may call them."""

from __future__ import annotations

from typing import Any

from django import template
from django.template.defaultfilters import filesizeformat

from raftlog.cluster import status as view

register = template.Library()
register.filter(view.role_word)
register.filter(view.snapshot_of)


@register.filter
def number_or_dash(value: Any) -> str:
    """A number with its thousands set apart; a dash where there is none."""
    if value is None:
        return "–"
    return f"{value:,}" if isinstance(value, int) else str(value)


@register.filter
def size_or_dash(value: Any) -> str:
    """A number of bytes for people; a dash where it is not known. A template passes "" for a missing variable."""
    return "–" if value in (None, "") else filesizeformat(value)


@register.filter
def milliseconds(value: Any) -> str | None:
    """A number of seconds as a duration for people; None where it is not known."""
    return view.milliseconds(value or None)
