"""Create a cluster from an existing database, with this host as the cluster's first member.

You only need this for a database that Django created without raftlog; if the databases are empty, just start the nodes.
Back up the database, change its ENGINE to raftlog's, stop every process that uses the database, and run this command on
the database's host. Your rows stay where they are, and raftlog's own tables are created next to them. Before asking for
confirmation, the command lists what will not be replicated, such as uploads and local caches.

The command does not read the rows of large tables. The node computes their checksums in the background.

MEMBERS lists all hosts and is the same on each of them. The other hosts start with empty data directories and
databases, and wait until `raft add` adds them. They then receive a snapshot of the database.

If this host already has a log, for example because its node was started with an empty database by mistake, the log is
moved aside and a new cluster is created from this host's rows. The other hosts must then rejoin with empty databases;
the output ends with instructions.

With --copy, the database is a copy of a replicated one, for example to try a migration. It gets a cluster of its own,
whose log is in DIRECTORY. As in a restore drill, that cluster runs no scheduled calls and writes no backups. Point
DATABASES at the copy, but leave DATA_DIR as it is, so that the command can refuse the original. The site keeps running.

If the command is interrupted, run it again.

examples:
  manage.py raft init --adopt
  manage.py raft run                                       on each host
  manage.py raft add                                       on this host, to add the waiting nodes in MEMBERS
  manage.py raft init --copy /tmp/trial                    then set RAFTLOG_DATA_DIR=/tmp/trial, and use the copy
"""
# Its tests are in tests/processes/test_setup_paths.py.

import shlex
from collections.abc import Collection
from pathlib import Path
from typing import Any, Final

from django.apps import apps
from django.conf import settings as django_settings
from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.db import DatabaseError, connections

from raftlog.backends.sqlite3.inspection.litestream import litestream_problem
from raftlog.conf import Settings, current_settings
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.storage import RecoveryError
from raftlog.management.confirm import (
    add_confirm_arguments,
    confirm_loss,
    refuse_running_node,
    refuse_temporary_learner,
)
from raftlog.management.output import PERCENT, Output, in_plain_text, render_steps
from raftlog.operations.ask import fetch_status
from raftlog.operations.recovery.adopt import (
    adopt,
    earlier_log,
    has_begun,
    refuse_unreplicable,
)
from raftlog.operations.recovery.copies import refuse_copy, use_directory_for_copy
from raftlog.operations.recovery.elsewhere import count_missing, find_member
from raftlog.operations.recovery.empty import move_directory, now_stamp
from raftlog.operations.recovery.local_state import find_local_state
from raftlog.operations.recovery.losses import Loss, entries_not_applied
from raftlog.operations.status.conditions import STOP, describe_condition, raft_step
from raftlog.operations.status.sections import Step
from raftlog.snapshots.unreplicated import count_rows, describe_rows, inspect_database, members_ever
from raftlog.utils.program import migrate_command

# Tables that `migrate` populates in any database.
DETERMINISTIC: Final = ("django_migrations", "django_content_type", "auth_permission", "django_site")


def add_arguments(parser: CommandParser) -> None:
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--adopt", action="store_true", help="use the database's data as the initial state")
    what.add_argument("--copy", metavar="DIRECTORY", help="give a copy of the database a log of its own there")
    add_confirm_arguments(parser)


def run(options: dict[str, Any], output: Output) -> None:
    is_copy = options["copy"] is not None
    if not (options["adopt"] or is_copy):
        raise CommandError("Pass --adopt to use existing data. If the databases are empty, just use `raft run`.")
    settings = current_settings()
    refuse_temporary_learner(settings)
    if is_copy:
        settings = use_directory_for_copy(settings, Path(options["copy"]))
    else:
        refuse_copy(settings)
    refuse_running_node(settings)
    BaseCommand().check(databases=[])  # the same checks as `raft run`
    tables = prepare(settings, options, output)
    former_members = find_former_members(settings)
    configuration = adopt(settings, drill=is_copy)
    output.line(f"Created cluster {configuration.cluster_id} on {settings.node_id} with {len(tables)} tables.", "green")
    steps = steps_for_copy(settings) if is_copy else next_steps(settings, former_members)
    output.line("Then:")
    output.show(render_steps(steps))
    output.result(
        {
            "node_id": settings.node_id,
            "cluster_id": configuration.cluster_id,
            "tables": tables,
            "not_replicated": find_local_state(settings),
            "steps": steps,
        }
    )


def prepare(settings: Settings, options: dict[str, Any], output: Output) -> list[str]:
    """Ask for confirmation and move any earlier log aside. Return the tables that will be adopted."""
    alias = settings.database
    if problem := litestream_problem(alias):
        raise RecoveryError(f"{problem} Nothing was changed.")
    refuse_unreplicable(alias)
    found = inspect_database(alias)
    if not found.tables:
        raise RecoveryError(
            f"DATABASES[{alias!r}] has no tables, so there is nothing to adopt. For a new project, start the nodes "
            f"with `manage.py raft run`, then run `{migrate_command(alias)}`."
        )
    name = connections[alias].settings_dict["NAME"]
    with output.progress("count the rows", counts=PERCENT) as on_progress:
        rows = describe_rows(len(found.tables), count_rows(alias, found.tables, on_progress))
    earlier = earlier_log(settings, found.applied_index)
    if not (earlier or has_begun(settings) or options["copy"]):
        refuse_second_cluster(settings, found.tables)
    if local_state := find_local_state(settings):
        output.line("The following will not be replicated, and may differ between hosts:", "yellow")
        for line in local_state:
            output.line(f"  {line}")
        output.line("Keep files that all hosts need in an object store or on a shared volume.")
    question = f"Create the cluster {settings.cluster} from {name} ({rows})?"
    if earlier:
        question = f"Move {earlier} aside and create a new cluster from {name} ({rows})?"
    confirm_loss(output, question, entries_not_applied(settings) if earlier else Loss(), options)
    if earlier:
        for line in move_directory(settings, now_stamp()):
            output.line(line)
    return [table for _, table in found.tables]


def refuse_second_cluster(settings: Settings, tables: list[tuple[str, str]]) -> None:
    """Raise RecoveryError if another host has already created a cluster from a copy of this database."""
    member = find_member(settings)
    if member is None:
        return
    tables = [table for table in tables if table[1] not in DETERMINISTIC]
    rows = count_rows(settings.database, tables)
    if sum(count_missing(member, settings.database, tables).values()) < rows:
        fields: dict[str, Any] = {"address": settings.address, "member": member.node_id}
        detail = f"{member.node_id} already has rows of this database"
        raise RecoveryError(
            in_plain_text(describe_condition("not_adopted_here", settings.node_id, **fields, detail=detail))
        )


def find_former_members(settings: Settings) -> list[str]:
    """Return the members that the database has recorded, which the adoption forgets."""
    try:
        return members_ever(settings.database)
    except DatabaseError:  # the first releases recorded none
        return []


def steps_for_copy(settings: Settings) -> list[Step]:
    """Return the commands that use the copy. Its only member needs no `raft run`."""
    return [
        Step(on=settings.node_id, run=f"export RAFTLOG_DATA_DIR={shlex.quote(str(settings.data_dir))}"),
        Step(on=settings.node_id, run=f"python {migrate_command(settings.database)}"),
    ]


def next_steps(settings: Settings, former_members: Collection[str] = ()) -> list[Step]:
    """Return the commands that bring all of MEMBERS into the cluster, each with the host to run it on.

    `former_members` are those of the database's earlier cluster, whose own databases must be moved aside.
    """
    here = settings.node_id
    others = {node_id: address for node_id, address in settings.members.items() if node_id != here}
    steps = []
    if apps.is_installed("django.contrib.staticfiles") and django_settings.STATIC_ROOT:
        # This host lacks raftlog's static files, and the others lack all.
        steps += [Step(on=each, run="python manage.py collectstatic --noinput") for each in (here, *others)]
    steps.append(raft_step(here, "run"))
    for node_id, address in others.items():
        try:
            cluster_id = fetch_status(settings, address).cluster_id
        except RaftlogError, OSError:
            if node_id in former_members:
                steps.append(raft_step(node_id, "recover --rejoin"))
            steps.append(raft_step(node_id, "run"))
            continue
        if cluster_id:  # otherwise the node is already waiting to be added
            steps.append(Step(on=node_id, run=STOP))
            steps += [raft_step(node_id, "recover --rejoin"), raft_step(node_id, "run")]
    return [*steps, raft_step(here, "add")] if others else steps
