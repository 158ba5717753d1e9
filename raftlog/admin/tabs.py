"""The list of pages. A page's module is loaded when it is first opened, because every process imports the admin."""

from __future__ import annotations

from importlib import import_module
from typing import Any, Final, NamedTuple


class Page(NamedTuple):
    """One tab. `permission` is needed besides that to see the cluster. A `live` page follows the cluster."""

    name: str  # also of its module
    title: str
    permission: str = ""
    live: bool = False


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
