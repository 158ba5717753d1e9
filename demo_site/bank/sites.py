"""The links to the same bank on the other nodes. A real site has one address, behind a load balancer."""

import socket
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple
from urllib.parse import urlsplit

from django.conf import settings

from raftlog.conf import current_settings

CONNECT_TIMEOUT = 0.5  # seconds


class Site(NamedTuple):
    node_id: str
    url: str
    is_up: bool


def node_sites() -> list[Site]:
    """Return the site of each node. They are at the members' addresses, unless the setting NODE_SITES names others."""
    urls: dict[str, str] = getattr(settings, "NODE_SITES", None) or {
        node_id: f"http{address.removeprefix('ws')}/" for node_id, address in current_settings().members.items()
    }
    with ThreadPoolExecutor() as pool:
        return list(pool.map(_check, urls, urls.values()))


def _check(node_id: str, url: str) -> Site:
    """Connect as a browser would. cluster_status() would also count a node as down that is only cut off."""
    if node_id != settings.NODE_ID:
        parts = urlsplit(url)
        try:
            socket.create_connection((parts.hostname, parts.port), CONNECT_TIMEOUT).close()
        except OSError:
            return Site(node_id, url, is_up=False)
    return Site(node_id, url, is_up=True)
