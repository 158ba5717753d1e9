"""What the bank's page says about the demo, on the nodes of `manage.py demo --serve`."""

from typing import Any

from django.conf import settings
from django.http import HttpRequest

# The environment variable with each node's site. MEMBERS has the addresses of proxies, which serve only the nodes.
SITES_VARIABLE = "RAFTLOG_ROOM_SITES"
PAGE_VARIABLE = "RAFTLOG_ROOM_PAGE"  # the same for the address of the demo's page
USER = "demo"  # the admin's username and password


def demo(request: HttpRequest) -> dict[str, Any]:
    """Add the demo's user and the address of its page to the context of every template."""
    return {"demo": {"user": USER, "page": settings.DEMO_PAGE}}
