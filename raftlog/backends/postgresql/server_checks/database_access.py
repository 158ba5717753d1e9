"""Finds out whether each host can use the other members' PostgreSQL servers, for `raft check` and `raft deploy`.

Transactions run on the primary's server, and any member can become the primary. Each node is therefore asked to
describe its own server, and then to connect to the others. psycopg is imported late, because it is optional.
"""

from __future__ import annotations

import ipaddress
import math
import re
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from django.db import connections

from raftlog.conf import Settings, SettingsError, parse_address
from raftlog.operations.ask import ask, in_parallel
from raftlog.operations.status.reach import MAX_TIMEOUT
from raftlog.sql.files import load_sql

DESCRIBE: Final = "describe_database_server"
TRY: Final = "try_database_servers"

Found = dict[str, Any]  # the result of describe(), or of one connection of try_servers()
Attempts = dict[str, dict[str, Found]]  # the member whose server it is -> the member that connected -> the result

# For example: no pg_hba.conf entry for host "10.0.0.2", user "shop", database "shop"
_NO_HBA_ENTRY: Final = re.compile(r'pg_hba\.conf[^"]*"(?P<host>[^"]+)"[^"]*"(?P<role>[^"]+)"')
_SQL: Final = load_sql(__name__)


def is_needed(settings: Settings, members: Mapping[str, str]) -> bool:
    return len(members) > 1 and connections[settings.database].vendor == "postgresql"


def describe(settings: Settings, timeout: float) -> Found:
    """Return this host's published address and its server's settings, or an "error". A node's response to DESCRIBE."""
    from psycopg.conninfo import conninfo_to_dict

    from raftlog.backends.postgresql.sessions import connection_parameters

    try:
        found = _inspect(_local_parameters(settings) | connection_parameters.direct_parameters(), timeout)
    except SettingsError as error:
        found = {"error": str(error).strip()}
    if found["error"]:
        return found
    address = connection_parameters.published_address(settings.database)
    parts = conninfo_to_dict(address)
    host = str(parts.get("host", ""))
    port = int(parts.get("port") or 5432)
    is_listening = host.startswith("/")
    with suppress(OSError), socket.create_connection((host, port), timeout):
        is_listening = True
    database = parts.get("dbname") or found["database"]
    published = {"address": address, "host": host, "database": database, "where": f"{host}:{port}/{database}"}
    return found | published | {"is_listening": is_listening}


def try_servers(settings: Settings, addresses: Mapping[str, str], timeout: float) -> dict[str, Found]:
    """Connect to each published address as this host's applications would. A node's response to TRY."""
    from raftlog.backends.postgresql.sessions import connection_parameters

    local_parameters = _local_parameters(settings)
    timeout = min(timeout, MAX_TIMEOUT)
    parameters = {
        name: connection_parameters.parameters_for(local_parameters, each) for name, each in addresses.items()
    }
    found = in_parallel(lambda name: _inspect(parameters[name], timeout), addresses, timeout + 1)
    return {name: found.get(name, {"error": "the connection timed out"}) for name in addresses}


def _local_parameters(settings: Settings) -> dict[str, Any]:
    return dict(connections[settings.database].get_connection_params())


def _inspect(parameters: dict[str, Any], timeout: float) -> Found:
    import psycopg

    parameters = parameters | {"cursor_factory": psycopg.Cursor, "connect_timeout": math.ceil(timeout)}
    try:
        with psycopg.connect(**parameters, autocommit=True) as connection:
            cursor = connection.cursor(row_factory=psycopg.rows.dict_row)
            (found,) = cursor.execute(_SQL["describe_server"].encode()).fetchall()
            is_private = connection.pgconn.ssl_in_use or connection.info.host.startswith("/")
            return found | {"error": "", "is_private": is_private}
    except psycopg.Error as error:
        return {"error": str(error).strip().partition("\n")[0].removeprefix("connection failed: ")}


def survey(settings: Settings, members: Mapping[str, str], timeout: float) -> tuple[dict[str, Found], Attempts]:
    """Describe and try all servers. This host needs no node, but others are left out unless theirs responds."""

    def run_on(node_id: str, request: str, **arguments: Any) -> Any:
        if node_id == settings.node_id:
            function: Callable[..., Any] = describe if request == DESCRIBE else try_servers
            return function(settings, timeout=timeout, **arguments)
        return ask(settings, request, {"timeout": timeout, **arguments}, target=members[node_id], timeout=timeout + 2)

    # Describing a server takes two connections, one after the other. A node tries all other servers at once.
    servers = in_parallel(lambda name: run_on(name, DESCRIBE), members, 2 * timeout + 2)
    addresses = {name: server["address"] for name, server in servers.items() if not server["error"]}

    def try_from(client_id: str) -> dict[str, Found]:
        others = {server_id: address for server_id, address in addresses.items() if server_id != client_id}
        results: dict[str, Found] = run_on(client_id, TRY, addresses=others)
        return results

    attempts: Attempts = {server_id: {} for server_id in addresses}
    for client_id, results in sorted(in_parallel(try_from, sorted(servers), timeout + 3).items()):
        for server_id, result in results.items():
            attempts[server_id][client_id] = result
    return servers, attempts


def missing_lines(
    settings: Settings, clients: Mapping[str, str], server: Found, attempts: Mapping[str, Found]
) -> dict[str, list[str]]:
    """Return the lines that a server's files lack. `clients` maps the other members to their nodes' addresses."""
    conf = []
    hba = []
    listening = [name.strip() for name in server["listen_addresses"].split(",") if name.strip()]
    is_reached = server["is_listening"] or any(not each["error"] for each in attempts.values())
    if not is_reached and not {"*", server["host"]} & set(listening):
        conf.append(f"listen_addresses = '{','.join([*listening, server['host']])}'")
    if int(server["max_prepared_transactions"]) < int(server["max_connections"]):
        conf.append(f"max_prepared_transactions = {server['max_connections']}")
    for name, address in sorted(clients.items()):
        error = attempts[name]["error"] if name in attempts else None
        line = partial(hba_lines, server["database"], requires_tls=settings.uses_tls and server["ssl"] == "on")
        # The server names the address that it saw, which differs from the member's if its host has several.
        if refused := _NO_HBA_ENTRY.search(error or ""):
            hba += line(refused["role"], refused["host"], name)
        elif error is None or (error and not is_reached):
            hba += line(server["role"], parse_address(address)[1], f"{name}, not tested")
    return {file: lines for file, lines in (("postgresql.conf", conf), ("pg_hba.conf", hba)) if lines}


def hba_lines(database: str, role: str, host: str, comment: str, *, requires_tls: bool) -> list[str]:
    """Admit one role from one host to one database. A name is resolved, because PostgreSQL would need reverse DNS."""
    try:
        found = {str(each[4][0]).partition("%")[0] for each in socket.getaddrinfo(host, None)}
        sources = [str(ipaddress.ip_network(each)) for each in sorted(found)]
    except OSError:
        sources = [host]
    kind = "hostssl" if requires_tls else "host"
    # The quotes keep a name such as "all" from being a keyword.
    return [f'{kind} "{database}" "{role}" {source} scram-sha-256  # {comment}' for source in sources]
