"""The list of pages. A page's module is loaded when it is first opened, because every process imports the admin."""

from __future__ import annotations

from importlib import import_module
from typing import Any, Final, NamedTuple


class Page(NamedTuple):
    """One page, and its tab. It never changes."""

    name: str  # also of its module
    title: str
    permission: str = ""  # a user needs this one in addition to view_cluster. "": no other one
    live: bool = False  # whether the open page updates itself (live.py)


PAGES: Final = [
    Page("cluster", "Cluster", live=True),
    Page("members", "Members", live=True),
    Page("log", "Log", permission="view_log"),
    Page("elections", "Elections", live=True),
    Page("sessions", "Sessions and locks"),
    Page("consistency", "Consistency"),
]


def module_of(name: str) -> Any:
    """A page's module. It has view(request, context); a live page also has fragment_context(report)."""
    return import_module(f"raftlog.admin.{name}")


LIVE: Final = [page.name for page in PAGES if page.live]
