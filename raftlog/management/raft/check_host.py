"""Check that this host's node can run and reach its peers, without changing anything.

Checks the settings, the data directory, the database with its role and pooler, and the address and port on which the
node listens. The command also contacts every other member using this host's secret key, which reveals a wrong key,
cluster name or address. A peer that is down is only a warning, because nodes are started one at a time. So is anything
found that raftlog does not replicate, such as files beside the database and local caches, a DATA_DIR inside the
project, and a waiting scheduled call that this release cannot run.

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

import os
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import CommandError, CommandParser
from django.db import DatabaseError

from raftlog.backends.sqlite3.inspection.litestream import litestream_problem
from raftlog.checks import TAG
from raftlog.checks.commands import check_waiting_calls
from raftlog.client.routing import routing_only
from raftlog.conf import Settings, current_settings
from raftlog.conf.weak_keys import check_keys
from raftlog.exceptions import RaftlogError
from raftlog.management.output import Output, table
from raftlog.management.start_refusal import refusal, refusal_message
from raftlog.node.start_checks import check_start
from raftlog.operations.ask import fetch_status, is_listening
from raftlog.operations.certificates import server_tls
from raftlog.operations.data_location import data_dir_warning
from raftlog.operations.host_checks import FAILED, OK, PART_HOST_CHECKS, WARNING, MissingLines, Row
from raftlog.operations.loopback import loopback_problem
from raftlog.operations.recovery.local_state import find_local_state
from raftlog.operations.status.migrations import describe_unapplied, unapplied_migrations
from raftlog.operations.status.report import NodeStatus
from raftlog.raft.server.problems import WarningCode


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--timeout", type=float, default=2.0, help="seconds to wait for each peer (default: 2)")
    parser.add_argument("--processes", type=int, default=1, help="of one host that use the database (default: 1)")
    parser.add_argument("--threads", type=int, default=1, help="of one such process (default: 1)")


def run(options: dict[str, Any], output: Output) -> int:
    rows = settings_rows()
    missing: MissingLines = {}
    if not any(row[1] == FAILED for row in rows):
        settings = current_settings()
        rows += key_rows(settings) + certificate_rows(settings)
        database = database_row(settings)
        rows += [directory_row(settings), database, port_row(settings)]
        rows += loopback_rows(settings)
        rows += [("not replicated", WARNING, each) for each in find_local_state(settings)]
        if database[1] == OK:
            rows += migration_rows(settings)
            rows += message_rows(check_waiting_calls(databases=[settings.database]))
        rows += peer_rows(settings, lambda address: fetch_status(settings, address, timeout=options["timeout"]))
        for module in PART_HOST_CHECKS.modules(settings):
            found = module.check_host(settings, options)
            rows += found.rows
            missing |= found.missing_lines
    output.show(table(["what", "result", "detail"], rows))
    for node_id, files in missing.items():
        for file, lines in files.items():
            action = "restart" if file == "postgresql.conf" else "reload"
            output.line("\n    ".join([f"\nOn {node_id}, add to {file} and {action} PostgreSQL:", *lines]))
    failed = any(row[1] == FAILED for row in rows)
    results = [dict(zip(("what", "result", "detail"), row, strict=True)) for row in rows]
    output.result({"ok": not failed, "checks": results, "missing_lines": missing})
    return int(failed)


@routing_only()
def settings_rows() -> list[Row]:
    messages = checks.run_checks(tags=[TAG])
    # An error of any other system check stops `raft run` too.
    messages += [each for each in checks.run_checks(databases=[]) if each.is_serious() and each not in messages]
    return message_rows(messages) or [("settings", OK, "RAFTLOG is valid")]


def message_rows(messages: list[checks.CheckMessage]) -> list[Row]:
    return [
        (message.id or "settings", FAILED if message.is_serious() else WARNING, f"{message.msg} {message.hint}")
        for message in messages
        if not message.is_silenced()
    ]


def key_rows(settings: Settings) -> list[Row]:
    try:
        return [("secret key", WARNING, str(problem)) for problem in check_keys(settings)]
    except ImproperlyConfigured as error:
        return [("secret key", FAILED, str(error))]


def certificate_rows(settings: Settings) -> list[Row]:
    try:
        if settings.uses_tls:
            server_tls(settings)
    except RaftlogError as error:
        return [("certificate", FAILED, str(error))]
    return []


def directory_row(settings: Settings) -> Row:
    """Check the data directory, and return the row with the result.

    The directory, or its nearest existing ancestor, must be writable, and should outlast a deployment.
    """
    directory: Path = settings.data_dir.absolute()
    existing = next(path for path in (directory, *directory.parents) if path.exists())
    if not existing.is_dir() or not os.access(existing, os.W_OK | os.X_OK):
        return ("directory", FAILED, f"{existing} is not a writable directory. Change its owner, or change DATA_DIR.")
    if warning := data_dir_warning(settings):
        return ("directory", WARNING, warning)
    return ("directory", OK, str(directory) if existing == directory else f"{directory} will be created")


def database_row(settings: Settings) -> Row:
    """Check the database, and return the row with the result.

    The check fails if `raft run` would refuse the database or the log, or if Litestream writes to the file.
    """
    alias = settings.database
    try:
        if problem := litestream_problem(alias):
            return ("database", FAILED, problem)
        if not is_listening(settings):  # a running node has passed, and may apply an entry before it has stored it
            check_start(settings)
    except (RaftlogError, OSError, DatabaseError) as error:
        condition, reason, member = refusal(settings, error)
        if condition == "all_logs_may_be_lost":  # this check precedes the nodes' start, so their silence says nothing
            condition = "log_lost_before_start"
        return ("database", FAILED, refusal_message(settings, condition, reason, member))
    except CommandError as error:
        return ("database", FAILED, str(error))
    return ("database", OK, f"{alias}: all changes go through the log")


def migration_rows(settings: Settings) -> list[Row]:
    """Return a row if the database has unapplied migrations.

    This is only a warning, because the nodes of a new cluster start before its first `migrate`.
    """
    text = describe_unapplied(settings.database, unapplied_migrations(settings.database))
    return [("migrations", WARNING, text)] if text else []


def port_row(settings: Settings) -> Row:
    host, port = settings.bind
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            listener.bind((host, port))
        except OSError as error:
            try:
                fetch_status(settings, timeout=1)
            except RaftlogError, OSError:
                return ("port", FAILED, f"{host}:{port}: {error}. Stop the process that uses the port, or change BIND.")
            return ("port", OK, f"{host}:{port}: this host's node is running")
    return ("port", OK, f"{host}:{port} is free")


def loopback_rows(settings: Settings) -> list[Row]:
    """Fail if other members cannot reach the node. A running node is asked, because it may have been given --bind."""
    try:
        warnings = fetch_status(settings, timeout=1).warnings
    except RaftlogError, OSError:
        problem = loopback_problem(settings, settings.members)
    else:
        problem = next((each.text for each in warnings if each.code == WarningCode.LISTENS_ON_LOOPBACK), "")
    return [("address", FAILED, f"The node {problem}.")] if problem else []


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
