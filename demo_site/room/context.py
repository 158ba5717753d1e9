"""What the bank's page says about the demo, on the nodes of `manage.py demo --serve`."""

from typing import Any

from django.http import HttpRequest

# The environment variable with each node's site. MEMBERS has the addresses of proxies, which serve only the nodes.
SITES_VARIABLE = "RAFTLOG_ROOM_SITES"
USER = "demo"  # the admin's username and password


def demo(request: HttpRequest) -> dict[str, Any]:
    """A context processor."""
    return {"demo": {"user": USER}}
