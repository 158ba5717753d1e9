"""Connects from this host to a PostgreSQL server, and reads the settings that `raft check-host` examines.

A node runs describe_own_server() and try_servers() when survey.py asks it to, and responds with their results.
"""

import math
import socket
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec

# The checks must be able to report that psycopg is missing.
lazy import psycopg
lazy from psycopg.conninfo import conninfo_to_dict

from raftlog.conf import Settings, SettingsError
from raftlog.operations.ask import in_parallel
from raftlog.operations.status.reach import MAX_TIMEOUT
from raftlog.raft.server.node_request import (
    NodeRequest,
)
from raftlog.sql.files import load_sql
lazy from raftlog.backends.postgresql.connecting import connection_parameters
lazy from raftlog.backends.postgresql.connecting.connection_parameters import application_parameters, parameters_for
lazy from raftlog.backends.postgresql.connecting.untraced import connect_untraced

_SQL: Final = load_sql(__name__)


class InspectionFailure(msgspec.Struct, frozen=True):
    """Why a host could not inspect a server."""

    error: str


class ServerInfo(msgspec.Struct, frozen=True, kw_only=True):
    """What one connection has found out about a server. Most fields are columns of the query in inspection.sql."""

    identity: str = ""  # the server's start time and the database's name, to tell whether two hosts reach the same
    database: str = ""
    role: str = ""  # as which the connection has logged in
    is_private: bool = False  # whether the connection uses TLS or a Unix socket

    # PostgreSQL's settings of the same names.
    listen_addresses: str = ""
    max_connections: int = 0
    max_prepared_transactions: int = 0
    ssl: str = ""

    reserved: int = 0  # connections that only privileged roles may use
    role_limit: int = 0  # the role's CONNECTION LIMIT, or -1 if none applies
    database_limit: int = 0  # the database's CONNECTION LIMIT, or -1 if none applies
    own_sessions: int = 0  # in this database, from the same client address as the connection
    other_sessions: int = 0  # in the server's other databases

    error: str = ""  # only an answer has one, where it takes the place of an InspectionFailure


class PublishedServer(ServerInfo, frozen=True, kw_only=True):
    """A member's own server, with the address at which other hosts are told to reach it."""

    address: str = ""  # a libpq connection string
    host: str = ""
    where: str = ""  # host:port/database, for messages
    is_listening: bool = False  # whether the member itself can open a socket to that host and port


# The result of one host's attempt to connect to a server.
type Attempt = ServerInfo | InspectionFailure


class DescribeServer(NodeRequest[PublishedServer], frozen=True, tag="describe_database_server"):
    """Ask a node to inspect its own server, with describe_own_server()."""

    timeout: float


class TryServers(NodeRequest[dict[str, ServerInfo]], frozen=True, tag="try_database_servers"):
    """Ask a node to connect to these members' servers, with try_servers()."""

    addresses: dict[str, str]
    timeout: float


def describe_own_server(settings: Settings, timeout: float) -> PublishedServer | InspectionFailure:
    """Inspect this host's server, and check that something listens at its published address."""
    try:
        info = inspect_server(_local_parameters(settings) | connection_parameters.direct_parameters(), timeout)
    except SettingsError as error:
        return InspectionFailure(str(error).strip())
    if isinstance(info, InspectionFailure):
        return info

    address = connection_parameters.published_address(settings.database)
    published = conninfo_to_dict(address)
    host = str(published.get("host", ""))
    port = int(published.get("port") or 5432)
    database = str(published.get("dbname") or info.database)
    fields: dict[str, Any] = msgspec.structs.asdict(info) | {"database": database}
    return PublishedServer(
        **fields,
        address=address,
        host=host,
        where=f"{host}:{port}/{database}",
        is_listening=_is_listening(host, port, timeout),
    )


def _is_listening(host: str, port: int, timeout: float) -> bool:
    with suppress(OSError), socket.create_connection((host, port), timeout):
        return True
    return host.startswith("/")  # the directory of a Unix socket, which is not tested


def try_servers(settings: Settings, addresses: Mapping[str, str], timeout: float) -> dict[str, Attempt]:
    """Connect to the published address of each member's server, as this host's applications would."""
    local_parameters = _local_parameters(settings)
    timeout = min(timeout, MAX_TIMEOUT)
    parameters = {node_id: parameters_for(local_parameters, address) for node_id, address in addresses.items()}
    attempts = in_parallel(lambda node_id: inspect_server(parameters[node_id], timeout), addresses, timeout + 1)
    timed_out = InspectionFailure("the connection timed out")
    return {node_id: attempts.get(node_id, timed_out) for node_id in addresses}


def inspect_server(parameters: dict[str, Any], timeout: float) -> Attempt:
    """Open a connection with these parameters of psycopg.connect(), and query the server's settings."""
    parameters = parameters | {"cursor_factory": psycopg.Cursor, "connect_timeout": math.ceil(timeout)}
    try:
        with connect_untraced(psycopg.Connection, **parameters) as connection:
            cursor = connection.cursor(row_factory=psycopg.rows.dict_row)
            (row,) = cursor.execute(_SQL["describe_server"].encode()).fetchall()
            is_private = connection.pgconn.ssl_in_use or connection.info.host.startswith("/")
    except psycopg.Error as error:
        first_line = str(error).strip().partition("\n")[0]
        return InspectionFailure(first_line.removeprefix("connection failed: "))
    # The conversion is not strict, because current_setting() returns numbers as text.
    return msgspec.convert(row | {"is_private": is_private}, ServerInfo, strict=False)


def _local_parameters(settings: Settings) -> dict[str, Any]:
    return application_parameters(settings.database)
