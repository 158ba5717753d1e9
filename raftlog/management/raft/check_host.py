"""Check that this host's node can run and reach its peers, without changing anything.

Checks the settings, the data directory, the database with its role and pooler, and the port. The command also contacts
every other member using this host's secret key, which reveals a wrong key, cluster name or address. A peer that is down
is only a warning, because nodes are started one at a time. So is anything found that raftlog does not replicate, such
as files beside the database and local caches, and a waiting scheduled call that this release cannot run.

With BACKUP_STORAGE, a small file is saved there, listed, read and deleted. The storage has 30 seconds for that, or
--timeout if that is longer.

With PostgreSQL and several members, each host whose node is running connects to the other members' servers. The lines
that a server's postgresql.conf and pg_hba.conf lack are printed below the table. The hosts also compare the
definitions of their tables and other objects.

The primary's server has a database session for each connection of every host. To check that max_connections is enough
for your busiest moment, pass --processes and --threads. Otherwise only the connections that are open now are counted.

exit codes:
  0  all checks passed
  1  a check failed; the table explains how to fix it
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from django.core import checks
from django.core.management.base import CommandError, CommandParser
from django.db import DatabaseError, connections

from raftlog.apply.administration import administration_of
from raftlog.apply.port import port_of
from raftlog.backends.postgresql.server_checks import configuration, connection_limits, survey
from raftlog.backends.postgresql.server_checks.inspection import Attempt, ConnectionFailure, PublishedServer, ServerInfo
from raftlog.backends.sqlite3.inspection.litestream import litestream_problem
from raftlog.checks import TAG
from raftlog.checks.commands import check_waiting_calls
from raftlog.conf import Settings, SettingsError, load_settings
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.apply import DatabaseNotAdopted
from raftlog.management.output import Output, table
from raftlog.operations.ask import fetch_status
from raftlog.operations.backup.elsewhere import find_member
from raftlog.operations.backup.errors import BackupError
from raftlog.operations.backup.local_state import find_local_state
from raftlog.operations.backup.storage_probe import probe_storage
from raftlog.operations.divergence.definitions import compare_members
from raftlog.operations.status.report import NodeStatus
from raftlog.operations.status.status import in_directory
from raftlog.snapshots.unreplicated import refuse_unreplicated

OK, FAILED, WARNING = "ok", "failed", "warning"
STORAGE_TIMEOUT = 30.0  # seconds, which allows for the retries of a storage's client


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--timeout", type=float, default=2.0, help="seconds to wait for each peer (default: 2)")
    parser.add_argument("--processes", type=int, default=1, help="of one host that use the database (default: 1)")
    parser.add_argument("--threads", type=int, default=1, help="of one such process (default: 1)")


def run(options: dict[str, Any], output: Output) -> int:
    rows = settings_rows()
    missing: MissingLines = {}
    if not any(row[1] == FAILED for row in rows):
        settings = load_settings()
        rows += [directory_row(settings), database_row(settings), *postgresql_rows(settings), port_row(settings)]
        rows += [("not replicated", WARNING, each) for each in find_local_state(settings)]
        rows += message_rows(check_waiting_calls(databases=[settings.database]))
        rows += storage_rows(settings, max(STORAGE_TIMEOUT, options["timeout"]))
        rows += peer_rows(settings, lambda address: fetch_status(settings, address, timeout=options["timeout"]))
        server_rows, missing = check_servers(settings, options["timeout"], options["processes"], options["threads"])
        rows += server_rows
    output.show(table(["what", "result", "detail"], rows))
    for node_id, files in missing.items():
        for file, lines in files.items():
            action = "restart" if file == "postgresql.conf" else "reload"
            output.line("\n    ".join([f"\nOn {node_id}, add to {file} and {action} PostgreSQL:", *lines]))
    failed = any(row[1] == FAILED for row in rows)
    results = [dict(zip(("what", "result", "detail"), row, strict=True)) for row in rows]
    output.result({"ok": not failed, "checks": results, "missing_lines": missing})
    return int(failed)


Row = tuple[str, str, str]
MissingLines = dict[str, dict[str, list[str]]]  # member -> configuration file of its PostgreSQL server -> lines


def settings_rows() -> list[Row]:
    return message_rows(checks.run_checks(tags=[TAG])) or [("settings", OK, "RAFTLOG is valid")]


def message_rows(messages: list[checks.CheckMessage]) -> list[Row]:
    return [
        (message.id or "settings", FAILED if message.is_serious() else WARNING, f"{message.msg} {message.hint}")
        for message in messages
        if not message.is_silenced()
    ]


def directory_row(settings: Settings) -> Row:
    """The data directory, or its nearest existing ancestor, must be writable."""
    directory: Path = settings.data_dir.absolute()
    existing = next(path for path in (directory, *directory.parents) if path.exists())
    if not existing.is_dir() or not os.access(existing, os.W_OK | os.X_OK):
        return ("directory", FAILED, f"{existing} is not a writable directory. Change its owner, or change DATA_DIR.")
    return ("directory", OK, str(directory) if existing == directory else f"{directory} will be created")


def database_row(settings: Settings) -> Row:
    """Fails when `raft run` would: on unreplicated rows. Also fails if Litestream writes to the file."""
    alias = settings.database
    try:
        if problem := litestream_problem(alias):
            return ("database", FAILED, problem)
        refuse_unreplicated(settings)
    except DatabaseNotAdopted as error:
        member = find_member(settings)
        if member is None:
            return ("database", FAILED, str(error))
        advice = (
            f"{member.node_id} has already created the cluster. To join it with an empty database, run "
            "`manage.py raft recover --rejoin`."
        )
        return ("database", FAILED, f"{error.found}. {advice}")
    except (CommandError, DatabaseError) as error:
        return ("database", FAILED, str(error))
    return ("database", OK, f"{alias}: all changes go through the log")


def postgresql_rows(settings: Settings) -> Iterator[Row]:
    """The node needs its privileges and, behind a pooler, a direct connection to the same database."""
    connection = connections[settings.database]
    if connection.vendor != "postgresql":
        return
    try:
        problem, setup_problems = port_of(connection).pooler_problem(), administration_of(connection).setup_problems()
    except (DatabaseError, SettingsError) as error:
        problem, setup_problems = str(error).strip(), []
    if problem or settings.direct_connection:
        yield "direct connection", FAILED if problem else OK, problem or "reaches the same database"
    for subject, remedy in setup_problems:
        yield subject, FAILED, remedy


def port_row(settings: Settings) -> Row:
    host, port = settings.bind
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            listener.bind((host, port))
        except OSError as error:
            try:
                fetch_status(settings, timeout=1)
            except (RaftlogError, OSError):
                return ("port", FAILED, f"{host}:{port}: {error}. Stop the process that uses the port, or change BIND.")
            return ("port", OK, f"{host}:{port}: this host's node is running")
    return ("port", OK, f"{host}:{port} is free")


def storage_rows(settings: Settings, timeout: float) -> list[Row]:
    if not settings.backup_storage:
        return []
    try:
        probe_storage(settings, timeout)
    except BackupError as error:
        return [("backup storage", FAILED, f"{error}.")]
    file = "an encrypted file" if settings.backup_encryption_keys else "an unencrypted file"
    return [("backup storage", OK, f"saved, listed, read and deleted {file} in {settings.backup_storage!r}")]


def peer_rows(settings: Settings, ask: Callable[[str], NodeStatus]) -> list[Row]:
    rows: list[Row] = []
    for node_id, address in settings.members.items():
        if node_id == settings.node_id:
            continue
        try:
            status = ask(address)
        except (RaftlogError, OSError) as error:
            text = str(error)
            rows.append((f"peer {node_id}", WARNING, text if address in text else f"{address}: {text}"))
            continue
        right = status.node_id == node_id
        detail = f"{address}: {status.role}" if right else f"{address} is node {status.node_id}: fix MEMBERS"
        rows.append((f"peer {node_id}", OK if right else FAILED, detail))
    return rows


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
        if isinstance(server, ConnectionFailure):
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
    """A limit that is too low is only a warning, because all connections may never be open at once."""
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
    if settings.uses_tls and (plain := [name for name, each in reached.items() if not each.is_private]):
        advice = "Set ssl = on in postgresql.conf, and OPTIONS['sslmode'] in DATABASES."
        yield WARNING, f"unencrypted from {', '.join(plain)}, although the nodes use wss://. {advice}"
