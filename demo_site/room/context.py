"""What the bank's page says about the demo, on the nodes of `manage.py demo --serve`."""

import json
import os
from typing import Any

from django.http import HttpRequest

from demo_site.room.held import Pace

# The environment variable with each node's site. MEMBERS has the addresses of proxies, which serve only the nodes.
SITES_VARIABLE = "RAFTLOG_ROOM_SITES"
USER = "demo"  # the admin's username and password


def demo(request: HttpRequest) -> dict[str, Any]:
    """A context processor."""
    sites = json.loads(os.environ[SITES_VARIABLE])
    return {"demo": {"sites": sites, "user": USER, "is_holding_messages": Pace.by_steps}}
