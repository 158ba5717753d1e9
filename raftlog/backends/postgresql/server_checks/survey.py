"""Finds out whether each host can connect to the other members' PostgreSQL servers.

Transactions run on the primary's server, and any member can become the primary. Each node is therefore asked to
describe its own server, and then to connect to the others (inspection.py).
"""

from collections.abc import Mapping
from typing import NamedTuple

from django.db import connections

from raftlog.backends.postgresql.server_checks import inspection
from raftlog.backends.postgresql.server_checks.inspection import Attempt, InspectionFailure, PublishedServer, ServerInfo
from raftlog.conf import Settings
from raftlog.operations.ask import in_parallel, send
from raftlog.raft.server.node_request import (
    NodeRequest,
)


class Survey(NamedTuple):
    """The results of all members whose nodes have responded. This host is included even if its node is not running."""

    # Each member's description of its own server.
    servers: dict[str, PublishedServer | InspectionFailure]
    # attempts[server_id][client_id] is the result of connecting from one member's host to the other's server.
    attempts: dict[str, dict[str, Attempt]]


def is_needed(settings: Settings, members: Mapping[str, str]) -> bool:
    """Return whether any host will have to connect to the PostgreSQL server of another."""
    return len(members) > 1 and connections[settings.database].vendor == "postgresql"


def run(settings: Settings, members: Mapping[str, str], timeout: float) -> Survey:
    """Survey the servers of `members`, which maps node IDs to the addresses of their nodes."""

    def send_to[Answer](node_id: str, request: NodeRequest[Answer]) -> Answer:
        return send(settings, request, target=members[node_id], timeout=timeout + 2)

    def describe(node_id: str) -> PublishedServer | InspectionFailure:
        if node_id == settings.node_id:
            return inspection.describe_own_server(settings, timeout)
        return _result(send_to(node_id, inspection.DescribeServer(timeout)))

    # Describing a server takes two connections, one after the other.
    servers = in_parallel(describe, members, 2 * timeout + 2)
    addresses = {node_id: server.address for node_id, server in servers.items() if isinstance(server, PublishedServer)}

    def try_from(client_id: str) -> dict[str, Attempt]:
        others = {server_id: address for server_id, address in addresses.items() if server_id != client_id}
        if client_id == settings.node_id:
            return inspection.try_servers(settings, others, timeout)
        answers = send_to(client_id, inspection.TryServers(others, timeout))
        return {server_id: _result(answer) for server_id, answer in answers.items()}

    # A node tries all other servers at once.
    by_client = in_parallel(try_from, sorted(servers), timeout + 3)
    by_server: dict[str, dict[str, Attempt]] = {server_id: {} for server_id in addresses}
    for client_id in sorted(by_client):
        for server_id, attempt in by_client[client_id].items():
            by_server[server_id][client_id] = attempt
    return Survey(servers, by_server)


def _result[Info: ServerInfo](answer: Info) -> Info | InspectionFailure:
    return InspectionFailure(answer.error) if answer.error else answer
