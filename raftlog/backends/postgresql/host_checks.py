"""What `raft check-host` tests on PostgreSQL: this host's connections, and every member's server (parts.py)."""

import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
from django.db import DatabaseError, connections

from raftlog.apply.administration import administration_of
from raftlog.apply.port import port_of
from raftlog.backends.postgresql.server_checks import configuration, connection_limits, survey
from raftlog.backends.postgresql.server_checks.inspection import Attempt, InspectionFailure, PublishedServer, ServerInfo
from raftlog.backends.postgresql.snapshot import lock_limit
from raftlog.backends.postgresql.snapshot.database import try_pg_dump
from raftlog.backends.postgresql.snapshot.pg_dump import pg_restore_problem
from raftlog.conf import Settings, SettingsError
from raftlog.exceptions.storage import SnapshotError
from raftlog.operations.divergence.definitions import compare_members
from raftlog.operations.host_checks import FAILED, OK, WARNING, HostResults, MissingLines, Row
from raftlog.operations.status.collect import in_directory


def check_host(settings: Settings, options: dict[str, Any]) -> HostResults:
    own_rows = [*connection_rows(settings), *reuse_rows(settings), *program_rows(settings), *lock_rows(settings)]
    server_rows, missing = check_servers(settings, options["timeout"], options["processes"], options["threads"])
    return HostResults(own_rows + server_rows, missing)


def connection_rows(settings: Settings) -> Iterator[Row]:
    """Yield the results of checking the node's direct connection, settings and privileges.

    Behind a pooler, the node needs a direct connection to the same database.
    """
    connection = connections[settings.database]
    try:
        problem, setup_problems = port_of(connection).pooler_problem(), administration_of(connection).setup_problems()
    except (DatabaseError, SettingsError) as error:
        problem, setup_problems = str(error).strip(), []
    if problem or settings.direct_connection:
        yield "direct connection", FAILED if problem else OK, problem or "reaches the same database"
    for subject, remedy in setup_problems:
        yield subject, FAILED, remedy


def reuse_rows(settings: Settings) -> Iterator[Row]:
    """Warn if each request opens a connection, which costs more than on the stock backend."""
    database = connections[settings.database].settings_dict
    if database["CONN_MAX_AGE"] == 0 and not database["OPTIONS"].get("pool"):
        yield (
            "persistent connections",
            WARNING,
            f"DATABASES[{settings.database!r}] has CONN_MAX_AGE 0, so each request opens one or two database sessions. "
            "Set it to 600, with CONN_HEALTH_CHECKS, or use a pool with OPTIONS['pool'], as you must under ASGI.",
        )


def program_rows(settings: Settings) -> Iterator[Row]:
    """Run pg_dump, and pg_restore on its output. Backups need only the first, so the second is only a warning."""
    with tempfile.TemporaryDirectory(prefix="raftlog-") as directory:
        archive = Path(directory, "trial.dump")
        try:
            try_pg_dump(settings.database, archive)
        except (SnapshotError, SettingsError, OSError) as error:
            yield "pg_dump", FAILED, f"this host can make no backup and no snapshot: {error}"
            return
        yield "pg_dump", OK, "works with this server"
        if problem := pg_restore_problem(archive):
            advice = "You need it to read a database that was moved aside. Install the same version as pg_dump."
            yield "pg_restore", WARNING, f"{problem}. {advice}"
        else:
            yield "pg_restore", OK, "reads what pg_dump writes"


def lock_rows(settings: Settings) -> Iterator[Row]:
    try:
        usage = lock_limit.measure(settings.database)
    except (psycopg.Error, SettingsError) as error:
        yield "locks", WARNING, f"not tested: {str(error).strip()}"
        return
    if usage.is_near_limit:
        yield "locks", FAILED, f"{usage.describe()} in postgresql.conf, and restart PostgreSQL."
    else:
        yield "locks", OK, usage.describe()


def check_servers(settings: Settings, timeout: float, processes: int, threads: int) -> tuple[list[Row], MissingLines]:
    """Test each member's PostgreSQL server from each other host."""
    logged = {node_id: each.address for node_id, each in in_directory(settings).members.items()}
    members = {**(logged or settings.members), settings.node_id: settings.address}
    if not survey.is_needed(settings, members):
        return [], {}
    servers, attempts = survey.run(settings, members, timeout)
    rows: list[Row] = []
    missing: MissingLines = {}
    planned = connection_limits.per_host(settings.database, processes, threads)
    seen = {
        name: connection_limits.observed(server) for name, server in servers.items() if isinstance(server, ServerInfo)
    }
    applications = sum(max(planned, seen.get(name, 0)) for name in members)
    for node_id in sorted(members):
        what, server = f"PostgreSQL on {node_id}", servers.get(node_id)
        if server is None:
            rows.append((what, WARNING, "not tested: no response"))
            continue
        if isinstance(server, InspectionFailure):
            rows.append((what, FAILED, server.error))
            continue
        clients = {name: address for name, address in members.items() if name != node_id}
        if lines := configuration.missing_lines(settings, clients, server, attempts[node_id]):
            missing[node_id] = lines
        rows += [(what, *each) for each in server_results(settings, sorted(clients), server, attempts[node_id])]
        rows += [(f"connections to {node_id}", *each) for each in limit_results(server, applications, len(members))]
    return rows + definition_rows(settings, members), missing


def definition_rows(settings: Settings, members: dict[str, str]) -> list[Row]:
    report = compare_members(settings, members)
    if len(report.compared) < 2:
        return []
    rows: list[Row] = [
        (f"definitions on {node_id}", FAILED, f"{text}.") for node_id, text in report.sentences().items()
    ]
    return rows or [("definitions", OK, f"the same on {', '.join(report.compared)}")]


def limit_results(server: ServerInfo, applications: int, members: int) -> Iterator[tuple[str, str]]:
    """Yield the result and the message for each of a server's connection limits.

    A limit that is too low is only a warning, because all connections may never be open at once.
    """
    for limit in connection_limits.limits(server, applications, members):
        found = f"{limit.name} is {limit.value}, and as the primary it needs {limit.required} ({limit.formula})"
        yield (OK, found) if limit.value >= limit.required else (WARNING, f"{found}. {limit.remedy}.")


def server_results(
    settings: Settings, clients: list[str], server: PublishedServer, attempts: dict[str, Attempt]
) -> Iterator[tuple[str, str]]:
    reached = {
        name: each
        for name, each in attempts.items()
        if isinstance(each, ServerInfo) and each.identity == server.identity
    }
    if reached:
        yield OK, f"reached from {', '.join(reached)}"
    elif not server.is_listening:
        yield FAILED, f"nothing listens at its published address ({server.where})"
    for name in sorted(attempts.keys() - reached.keys()):
        wrong = f"{server.where} leads to another database. Correct RAFTLOG['PUBLISHED_CONNECTION']."
        yield FAILED, f"from {name}: {attempts[name].error or wrong}"
    if untested := [name for name in clients if name not in attempts]:
        yield WARNING, f"not tested from {', '.join(untested)}. Check again once all nodes are running."
    if (prepared := server.max_prepared_transactions) < server.max_connections:
        effect = "a commit can fail under load" if prepared else "commits take turns and cannot be SERIALIZABLE"
        yield WARNING, f"max_prepared_transactions is {prepared}, less than max_connections, so {effect}"
    plain = [name for name, each in reached.items() if not each.is_private]
    if plain and configuration.needs_tls(settings):
        advice = "Set ssl = on in postgresql.conf, and OPTIONS['sslmode'] in DATABASES."
        yield WARNING, f"unencrypted from {', '.join(plain)}, so rows are readable on the network. {advice}"
