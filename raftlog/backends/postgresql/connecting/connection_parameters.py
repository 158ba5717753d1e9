"""The parameters for connecting to this host's PostgreSQL server, and to those of other hosts.

Applications may use Django's pool (OPTIONS["pool"]) and an external pooler such as PgBouncer. The node keeps settings,
prepared statements and locks in its database sessions, and must never wait for a connection that a blocked application
holds. Its connections therefore bypass both (rule: direct connections). They may also log in as a role of their own,
which has privileges that the project must not have (rule: roles).
"""

import getpass
import os
import re
import threading
from typing import Any, Final
from urllib.parse import urlsplit

import psycopg
from django.db import connections
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg.pq import PGconn

from raftlog.conf import SettingsError, SettingsProblem, current_settings
from raftlog.utils.threads import is_raftlogs

NEEDS_DIRECT: Final = (
    "the connection to PostgreSQL goes through a pooler such as PgBouncer, but the node needs database sessions of "
    "its own. Set RAFTLOG['DIRECT_CONNECTION'] to the parameters that reach the server itself, for example 'port=5432'"
)
_LOCAL: Final = re.compile(r"[/@]|localhost$|127\.|::1$")
_ADDRESS: Final = ("service", "host", "hostaddr", "port", "dbname", "user")  # the user is the default for dbname
_CREDENTIALS: Final = ("user", "password", "passfile", "sslcert", "sslkey", "sslpassword")
_ACROSS_HOSTS: Final = {
    "connect_timeout": 2,
    "keepalives_idle": 5,
    "keepalives_interval": 1,
    "keepalives_count": 5,
    "tcp_user_timeout": 10_000,  # keepalives are not sent while data is unacknowledged
}
# The server should soon notice that a host is gone, because that host's sessions hold locks.
KEEP_ALIVE: Final = (
    "SET tcp_keepalives_idle = 5; SET tcp_keepalives_interval = 1; SET tcp_keepalives_count = 5; "
    "SET tcp_user_timeout = 10000"
)
# The project's limits are meant for its requests, whereas a snapshot takes as long as the database is large. Only
# PostgreSQL 17 and newer have transaction_timeout.
NO_TIME_LIMITS: Final = (
    "SELECT set_config(name, '0', false) FROM pg_settings WHERE name IN ('statement_timeout', 'lock_timeout', "
    "'transaction_timeout', 'idle_session_timeout', 'idle_in_transaction_session_timeout')"
)


def node_parameters() -> dict[str, Any]:
    """Return the parameters that replace the ones of DATABASES on the node's own connections. Raises SettingsError."""
    try:
        return dict(conninfo_to_dict(current_settings().direct_connection))
    except psycopg.ProgrammingError:  # the error's message may contain the password
        message = "RAFTLOG['DIRECT_CONNECTION'] is not a libpq connection string."
        raise SettingsError(
            [SettingsProblem("E004", "DIRECT_CONNECTION", message, "Use the form 'port=5432'.")]
        ) from None


def direct_parameters() -> dict[str, Any]:
    """Return node_parameters() without the credentials of the node's role.

    They are for a connection that bypasses a pooler, but runs the project's code under the project's role.
    """
    parameters = node_parameters()
    if "user" not in parameters:
        return parameters
    return {name: value for name, value in parameters.items() if name not in _CREDENTIALS}


def application_parameters(alias: str) -> dict[str, Any]:
    """Return the parameters of DATABASES, without the ones of DIRECT_CONNECTION that the node's threads get."""
    return dict(connections[alias].application_parameters())  # type: ignore[attr-defined]


def project_role(alias: str, node_role: str) -> str:
    """Return the role under which the project's statements run, given the one as which the node has logged in."""
    database = connections[alias].settings_dict
    options = database["OPTIONS"]
    if options.get("assume_role"):
        return str(options["assume_role"])
    if "user" not in node_parameters():
        return node_role
    return str(database["USER"] or options.get("user") or os.environ.get("PGUSER") or getpass.getuser())


def published_address(alias: str) -> str:
    """Return the host, port and name by which other hosts reach this host's database, as a libpq connection string."""
    settings = current_settings()
    local_parameters = resolve_address(connections[alias].get_connection_params() | direct_parameters())
    host = local_parameters.get("host") or local_parameters.get("hostaddr", "")
    member = urlsplit(settings.members.get(settings.node_id) or settings.address).hostname or ""
    if not host or (_LOCAL.match(host) and not _LOCAL.match(member)):
        host = member
    elif host.startswith(("/", "@")):  # a socket, and a member on this machine
        host = "localhost"
    port = local_parameters.get("port", 5432)
    defaults = {"host": host, "port": port, "dbname": local_parameters.get("dbname")}
    return make_conninfo(**defaults | conninfo_to_dict(settings.published_connection))  # type: ignore[arg-type]


def resolve_address(parameters: dict[str, Any]) -> dict[str, str]:
    """Return the address that libpq would use, which may come from a service file or from the environment.

    libpq reads those only when it begins a connection. An invalid `sslmode` stops it before it opens a socket.
    """
    given = {name: parameters[name] for name in _ADDRESS if parameters.get(name)}
    attempt = PGconn.connect_start(make_conninfo(**given, sslmode="invalid").encode())
    try:
        found = {option.keyword.decode(): option.val.decode() for option in attempt.info if option.val}
    finally:
        attempt.finish()
    return found | {name: str(value) for name, value in given.items()}  # libpq reports none without its service


def parameters_for(local_parameters: dict[str, Any], address: str) -> dict[str, Any]:
    """Return the parameters for another host's server, with this host's credentials and TLS options."""
    # libpq would connect to `hostaddr` instead of the other host.
    inherited = {name: value for name, value in local_parameters.items() if name != "hostaddr"}
    return _ACROSS_HOSTS | inherited | conninfo_to_dict(address)


def is_node_thread() -> bool:
    return is_raftlogs(threading.current_thread())


def has_pooler(connection: psycopg.Connection[Any]) -> bool:
    return bool(getattr(connection, "has_pooler", False))
