"""Reads the address of a node, and the host and port on which a server listens."""

import ipaddress
from typing import Any
from urllib.parse import urlsplit


def parse_address(address: str) -> tuple[str, str, int]:
    """Split ws://host:port into (scheme, host, port). Raises ValueError, which says what is wrong."""
    parts = urlsplit(address)
    if parts.scheme not in ("ws", "wss"):
        raise ValueError("it must begin with ws:// or wss://")
    if not parts.hostname:
        raise ValueError("the host is missing")
    try:
        port = parts.port
    except ValueError:
        raise ValueError("the port must be a number from 1 to 65535") from None
    if not port:
        raise ValueError("the port is missing")
    if parts.path.strip("/") or parts.query or parts.fragment or "@" in parts.netloc:
        raise ValueError("it must not have a path, query, fragment or user name")
    return parts.scheme, parts.hostname, port


def clean_address(address: str) -> str:
    """Return the one spelling under which an address is stored and compared. Raises like parse_address()."""
    scheme, _, _ = parse_address(address.strip())
    return f"{scheme}://{urlsplit(address.strip()).netloc}"


def is_loopback(address: str) -> bool:
    """Return whether only the node's own host can reach this address. Raises like parse_address()."""
    return is_loopback_host(parse_address(address)[1])


def is_loopback_host(host: str) -> bool:
    """Return whether `host` is a loopback address by its spelling, without asking DNS."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def parse_bind(value: str | tuple[str, int] | list[Any]) -> tuple[str, int]:
    """Return (host, port) for 'host:port', '[::1]:port', ':port' or (host, port). Raises ValueError."""
    if not isinstance(value, str):
        if len(value) != 2 or not isinstance(value[0], str):
            raise ValueError("it must be a host and a port")
        value = f"{value[0]}:{value[1]}"
    host, _, port = value.rpartition(":")
    if "/" in value:
        raise ValueError("it must not have a scheme or a path")
    if not port.isdecimal() or not 1 <= int(port) <= 65535:
        raise ValueError("the port must be a number from 1 to 65535")
    return host.strip("[]") or "0.0.0.0", int(port)
