"""Finds out whether a node listens on a loopback address, although members on other hosts must connect to it.

Debian and Ubuntu resolve a host's own name to 127.0.1.1, and BIND defaults to the host of ADDRESS. The node does not
listen on all interfaces instead, because that could publish its port on a network that the operator has not chosen.
"""

import ipaddress
import socket
from collections.abc import Mapping

from raftlog.conf import Settings
from raftlog.conf.addresses import is_loopback_host, parse_address


def loopback_problem(settings: Settings, members: Mapping[str, str]) -> str:
    """Return why some of `members` (ID -> address) cannot reach this node, or "". This may wait for DNS."""
    host, port = settings.bind
    if is_loopback_host(host) and settings.bind != parse_address(settings.address)[1:]:
        return ""  # BIND asks for it, as it does behind a proxy on this host
    listening_on = _resolve_to_loopback(host, socket.AF_INET6 if ":" in host else socket.AF_INET)  # as Twisted does
    if not listening_on:
        return ""
    remote = [
        node_id for node_id, address in sorted(members.items()) if node_id != settings.node_id and _is_remote(address)
    ]
    if not remote:
        return ""
    problem = f"listens on the loopback address {listening_on}, where {' and '.join(remote)} cannot reach it"
    if is_loopback_host(host):
        return f"{problem}. Replace {settings.address} with an address of its host that they can reach, and restart it"
    return (
        f"{problem}, because its host resolves {host} to that address. "
        f"Set RAFTLOG['BIND'] to ':{port}' for all interfaces, or correct /etc/hosts, and restart it"
    )


def _is_remote(address: str) -> bool:
    """Return whether a member's address leads anywhere but to loopback. A name that does not resolve yet may."""
    try:
        _, host, _ = parse_address(address)
    except ValueError:
        return False  # the peer's thread reports it
    return not _resolve_to_loopback(host, socket.AF_UNSPEC)


def _resolve_to_loopback(host: str, family: socket.AddressFamily) -> str:
    """Return the first IP address of `host` if that is a loopback address, or else ""."""
    try:
        found = str(socket.getaddrinfo(host, None, family, socket.SOCK_STREAM)[0][4][0])
    except OSError, UnicodeError:
        return ""
    return found if ipaddress.ip_address(found).is_loopback else ""
