"""The lines of postgresql.conf and pg_hba.conf that let the other hosts use a member's server."""

import ipaddress
import re
import socket
from collections.abc import Mapping
from functools import partial
from typing import Final

from raftlog.backends.postgresql.server_checks.inspection import Attempt, InspectionFailure, PublishedServer, ServerInfo
from raftlog.conf import Settings
from raftlog.conf.addresses import is_loopback, parse_address

# For example: no pg_hba.conf entry for host "10.0.0.2", user "shop", database "shop"
_NO_HBA_ENTRY: Final = re.compile(r'pg_hba\.conf[^"]*"(?P<host>[^"]+)"[^"]*"(?P<role>[^"]+)"')


def needs_tls(settings: Settings) -> bool:
    """Return whether the servers should encrypt. Only a ws:// cluster on a single machine does without."""
    return settings.uses_tls or not is_loopback(settings.address)


def missing_lines(
    settings: Settings, clients: Mapping[str, str], server: PublishedServer, attempts: Mapping[str, Attempt]
) -> dict[str, list[str]]:
    """Return the lines to add to a server's configuration, by the name of the file.

    `clients` maps the other members to the addresses of their nodes. `attempts` has the results of the members that
    have tried to connect to the server.
    """
    files = {
        "postgresql.conf": _missing_settings(server, attempts),
        "pg_hba.conf": _missing_hba_lines(settings, clients, server, attempts),
    }
    return {file: lines for file, lines in files.items() if lines}


def _is_reachable(server: PublishedServer, attempts: Mapping[str, Attempt]) -> bool:
    """Return whether any host, including the server's own, has found it at its published address."""
    return server.is_listening or any(isinstance(attempt, ServerInfo) for attempt in attempts.values())


def _missing_settings(server: PublishedServer, attempts: Mapping[str, Attempt]) -> list[str]:
    lines = []
    listen_addresses = [name.strip() for name in server.listen_addresses.split(",") if name.strip()]
    has_published_host = "*" in listen_addresses or server.host in listen_addresses
    if not _is_reachable(server, attempts) and not has_published_host:
        value = ",".join([*listen_addresses, server.host])
        lines.append(f"listen_addresses = '{value}'")
    if server.max_prepared_transactions < server.max_connections:
        lines.append(f"max_prepared_transactions = {server.max_connections}")
    return lines


def _missing_hba_lines(
    settings: Settings, clients: Mapping[str, str], server: PublishedServer, attempts: Mapping[str, Attempt]
) -> list[str]:
    """Return the lines that a server's pg_hba.conf needs in order to admit its clients.

    They cover each client that was refused, and each that did not get far enough to find out.
    """
    lines_for = partial(hba_lines, server.database, requires_tls=needs_tls(settings) and server.ssl == "on")
    lines = []
    for node_id, address in sorted(clients.items()):
        attempt = attempts.get(node_id)
        if isinstance(attempt, InspectionFailure) and (refused := _NO_HBA_ENTRY.search(attempt.error)):
            # Use the address that the server saw, which may differ from the member's if the member's host has several.
            lines += lines_for(refused["role"], refused["host"], node_id)
        elif attempt is None or not _is_reachable(server, attempts):
            client_host = parse_address(address)[1]
            lines += lines_for(server.role, client_host, f"{node_id}, not tested")
    return lines


def hba_lines(database: str, role: str, host: str, comment: str, *, requires_tls: bool) -> list[str]:
    """Return the lines of pg_hba.conf that admit one role from one host to one database."""
    kind = "hostssl" if requires_tls else "host"
    # The quotes keep a name such as "all" from being a keyword.
    return [f'{kind} "{database}" "{role}" {source} scram-sha-256  # {comment}' for source in _networks_of(host)]


def _networks_of(host: str) -> list[str]:
    """Return a host's addresses in CIDR notation, or its name if that cannot be resolved.

    Addresses are preferred, because PostgreSQL needs reverse DNS to match a name in pg_hba.conf.
    """
    try:
        results = socket.getaddrinfo(host, None)
    except OSError:
        return [host]
    # An IPv6 address may end with a zone, as in fe80::1%eth0.
    addresses = {str(socket_address[0]).partition("%")[0] for *_, socket_address in results}
    return [str(ipaddress.ip_network(address)) for address in sorted(addresses)]
