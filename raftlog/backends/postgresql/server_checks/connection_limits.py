"""The formula for max_connections, which `raft check-host` and `raft deploy` apply (docs/howto/postgresql.md).

Any member can become the primary, whose server has a database session for each connection of every host's applications.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from django.db import connections

from raftlog.backends.postgresql.server_checks.inspection import ServerInfo

# A node keeps about half of these open. The node needs the others for snapshots, scans, index builds and upkeep.
NODE_CONNECTIONS: Final = 12
DEFAULT_MAX_CONNECTIONS: Final = 100
DEFAULT_RESERVED: Final = 3
_DEFAULT_POOL_SIZE: Final = 4  # psycopg's


class Limit(NamedTuple):
    """One limit of a server, what the cluster needs of that limit, and how to raise the limit that far."""

    name: str
    value: int
    required: int
    formula: str
    remedy: str


def per_host(alias: str, processes: int, threads: int) -> int:
    """Return how many connections one host's applications can have open."""
    pool = connections[alias].settings_dict["OPTIONS"].get("pool")
    if not pool:
        return processes * threads
    options = {} if pool is True else pool
    return processes * int(options.get("max_size") or options.get("min_size", _DEFAULT_POOL_SIZE))


def observed(server: ServerInfo) -> int:
    """Return how many connections the applications of a server's host have open now, at least."""
    return max(server.own_sessions - NODE_CONNECTIONS, 0)


def required(applications: int, members: int) -> int:
    """Return the sessions on the primary, given the connections of all hosts. Each member's node probes the server."""
    return applications + NODE_CONNECTIONS + members


def limits(server: ServerInfo, applications: int, members: int) -> Iterator[Limit]:
    """Yield each limit that applies to a server. `applications` is the number of connections of all hosts."""
    needed = required(applications, members)
    formula = f"{applications} for the applications of all hosts + {needed - applications} for the nodes"

    total = needed + server.reserved + server.other_sessions
    total_formula = f"{formula} + {server.reserved} reserved"
    if server.other_sessions:
        total_formula += f" + {server.other_sessions} for other databases"
    remedy = f"Set it to at least {total} in postgresql.conf"
    yield Limit("max_connections", server.max_connections, total, total_formula, remedy)

    if server.role_limit >= 0:
        remedy = f'Run ALTER ROLE "{server.role}" CONNECTION LIMIT {needed}'
        yield Limit("the role's CONNECTION LIMIT", server.role_limit, needed, formula, remedy)
    if server.database_limit >= 0:
        remedy = f'Run ALTER DATABASE "{server.database}" CONNECTION LIMIT {needed}'
        yield Limit("the database's CONNECTION LIMIT", server.database_limit, needed, formula, remedy)
