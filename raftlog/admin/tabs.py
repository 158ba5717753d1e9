"""The list of pages. A page's module is loaded when it is first opened, because every process imports the admin."""

from importlib import import_module
from typing import Any, Final, NamedTuple


class Page(NamedTuple):
    """A page and its tab."""

    name: str  # also the name of its module
    title: str
    permission: str = ""  # required in addition to view_cluster, if not empty
    live: bool = False  # whether the open page updates itself (live.py)


PAGES: Final = [
    Page("cluster", "Cluster", live=True),
    Page("members", "Members", live=True),
    Page("activity", "Activity", permission="view_log"),
    Page("log", "Log", permission="view_log"),
    Page("commands", "Commands", permission="view_log"),
    Page("elections", "Elections", live=True),
    Page("sessions", "Sessions and locks"),
    Page("consistency", "Consistency"),
]


def module_of(name: str) -> Any:
    """Import and return a page's module.

    It has view(request, context); a live page also has fragment_context(report).
    """
    return import_module(f"raftlog.admin.{name}")


LIVE: Final = [page.name for page in PAGES if page.live]
