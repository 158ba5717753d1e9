"""Create a new cluster from a backup and its archived entries, with this host as the first node.

The new cluster has a different ID, so it rejects nodes of the old cluster and does not have what they wrote
after the backup. When the node starts, it applies the archived entries like any other log. The other hosts then
join with empty data directories and databases, through `raft add`. The restore is refused while a member of the old
cluster is running. One that is started later stops serving when it finds the restored cluster at a voter's address.

To practise on a spare host, pass --drill. The new cluster then runs no scheduled calls and writes no backups.

By default, the whole archive is applied. For point-in-time recovery, --to-time and --to-index set the last entry to
restore. An entry's time is the log time that its leader assigned. A time without an offset is interpreted in TIME_ZONE.
Only a later entry in the storage proves that a time was reached. If there is none, the command changes nothing, and
prints the last time that can be restored and how to restore it.

If the storage has several clusters, as after an earlier restore, or two histories of one, the command lists them, and
you choose with --cluster-id or --history.

Only the replicated database is restored. New rows get higher primary keys than any that the replaced database or the
storage shows, because another database may still hold those keys.

The backup and the archive must be signed with one of this cluster's SECRET_KEYS, so that nobody else can add rows.

If the command is interrupted, run it again with the same arguments.

examples:
  manage.py raft restore /backup/shop.raftlog
  manage.py raft restore --storage backups
  manage.py raft restore --storage backups --drill
  manage.py raft restore --storage backups --to-time "2026-03-01 14:59:59"     the second before a mistaken DELETE
  manage.py raft restore --storage backups --to-index 120345
"""

import contextlib
import shlex
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

from django.core.management.base import CommandError, CommandParser
from django.db import DatabaseError
from rich.progress import MofNCompleteColumn

from raftlog.conf import Settings, current_settings
from raftlog.conf.aliases import describe_databases, other_databases
from raftlog.contrib.backups.archive import Keys
from raftlog.contrib.backups.choose_store import cluster_to_restore, describe_cluster
from raftlog.contrib.backups.discarded_writes import discarded_writes
from raftlog.contrib.backups.download import fetch_entries, fetch_snapshot, fetched_entries
from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.histories import history_to_restore
from raftlog.contrib.backups.old_cluster import identities_of, refuse_running_members, restored_configurations
from raftlog.contrib.backups.plan import Goal, RestorePlan, UnreachableGoal, plan_restore
from raftlog.contrib.backups.restore import (
    Entries,
    Restored,
    refuse_data,
    refuse_unusable,
    restore,
)
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.contrib.backups.store import BackupStore
from raftlog.contrib.backups.unfinished import has_restored_log, incarnations_to_replace, is_installed
from raftlog.contrib.backups.used_keys import LaterFiles, UsedKeys, find_used_keys
from raftlog.management.confirm import (
    add_confirm_arguments,
    confirm_loss,
    refuse_running_node,
    refuse_temporary_learner,
)
from raftlog.management.output import Output, render_steps, utc
from raftlog.management.raft.log import parse_time
from raftlog.operations.recovery.cluster_ids import DRILL_NOTICE, find_metadata, is_drill
from raftlog.operations.recovery.copies import refuse_copy
from raftlog.operations.recovery.empty import move_directory, now_stamp
from raftlog.operations.recovery.losses import Loss, rows_that_no_log_holds
from raftlog.operations.status.conditions import STOP, raft_step
from raftlog.operations.status.sections import Step
from raftlog.raft.log.access import make_directories
from raftlog.raft.log.data_directory import METADATA
from raftlog.raft.log.large_files import temporary_file
from raftlog.snapshots.file import SnapshotHeader, check_signature, read_header
from raftlog.snapshots.signing import signing_keys
from raftlog.snapshots.unreplicated import inspect_database

INCOMING = "restore-incoming"
LATER_BACKUP = "restore-later"


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("file", nargs="?", help="the backup file to restore")
    parser.add_argument("--storage", metavar="NAME", help="use this alias in Django's STORAGES instead of a file")
    parser.add_argument("--backup", metavar="NAME", help="the backup in --storage (default: the newest)")
    parser.add_argument("--cluster-id", metavar="ID", help="whose backup, if --storage has several clusters")
    parser.add_argument("--history", metavar="ID", help="whose files, if a copy has used --storage too")
    parser.add_argument("--to-time", metavar="TIME", help="restore up to this time (ISO 8601)")
    parser.add_argument("--to-index", metavar="N", type=int, help="restore up to this entry")
    parser.add_argument("--replace", action="store_true", help="move this host's existing data aside")
    parser.add_argument("--drill", action="store_true", help="practise: run no scheduled calls, and write no backups")
    parser.add_argument("--unsigned", action="store_true", help="skip signature checks; only for storage you trust")
    add_confirm_arguments(parser)


def run(options: dict[str, Any], output: Output) -> None:
    settings = current_settings()
    if bool(options["file"]) == bool(options["storage"]):
        raise CommandError("Pass either FILE or --storage NAME, but not both.")
    refuse_temporary_learner(settings)
    refuse_running_node(settings)
    time = parse_time(options["to_time"], "--to-time")
    goal = Goal(options["to_index"], round(time.timestamp() * 1e6) if time else None, options["backup"] or "")
    if options["file"] and (goal != Goal() or options["cluster_id"] or options["history"]):
        raise BackupError(
            "--to-time, --to-index, --backup, --cluster-id and --history require --storage NAME, because a file is a "
            "single backup without an archive."
        )
    keys = None if options["unsigned"] else signing_keys(settings.backup_secrets)
    if not options["drill"]:
        refuse_running_members(settings)  # before a long download
    with source(settings, goal, keys, options, output) as (path, entries, later):
        if keys is not None:
            check_signature(path, keys)
        with output.progress("verify") as on_progress:
            refuse_unusable(settings, path, entries, on_progress)
        header = read_header(path)
        replaced: tuple[str, ...] = ()
        if not options["drill"]:
            configurations = restored_configurations(header, entries())
            refuse_running_members(settings, configurations)
            identities = (*incarnations_to_replace(settings, header), *identities_of(configurations))
            replaced = tuple(dict.fromkeys(identities))
        with output.progress("find the used keys", counts=()) as on_progress:
            used = find_used_keys(settings, path, entries(), later, on_progress)
        warnings = show_consequences(settings, used, output)
        if options["replace"]:
            output.line("Checking the old database for rows that would be lost")
        make_room(settings, header, entries, options, output)
        with output.progress("restore") as on_progress:
            made = restore(
                settings,
                path,
                entries,
                on_progress,
                output.line,
                replace=options["replace"],
                replaced_incarnations=replaced,
                drill=options["drill"],
                used_keys=used.counters,
                on_saving=lambda done, total: on_progress(done, total, "save the old database"),
            )
    show_result(settings, made, warnings, output)


@contextlib.contextmanager
def source(
    settings: Settings, goal: Goal, keys: Keys, options: dict[str, Any], output: Output
) -> Iterator[tuple[Path, Entries, LaterFiles | None]]:
    """Yield a local copy of the snapshot, a function that reads the entries to restore, and where later files are."""
    if options["file"]:
        yield Path(options["file"]), lambda: iter(()), None
        return
    directory = settings.data_dir.absolute().parent
    path = directory / f"{settings.data_dir.name}.{INCOMING}"
    with contextlib.ExitStack() as stack:
        storage = stack.enter_context(contextlib.closing(BackupStorage(settings, options["storage"])))
        cluster, earlier = cluster_to_restore(settings, storage, options["cluster_id"] or "", goal)
        history = history_to_restore(cluster.store, cluster.listing, options["history"] or "")
        output.line(f"Restoring cluster {describe_cluster(cluster.as_data())}")
        try:
            plan = plan_restore(history, goal, keys, earlier)
            show_plan(settings, plan, goal, output)
            make_directories(directory)
            entries = stack.enter_context(temporary_file(directory))
            with output.progress("fetch the archive", counts=(MofNCompleteColumn,)) as on_progress:
                fetch_entries(plan, keys, entries, on_progress)
        except UnreachableGoal as error:
            command = command_to_reach(error, cluster.store, options)
            raise BackupError(f"{error} Nothing was changed. To restore that time, run:\n    {command}") from error
        stack.callback(path.unlink, missing_ok=True)
        with output.progress("fetch the backup") as on_progress:
            fetch_snapshot(plan.store, plan.snapshot, path, on_progress)
        later = LaterFiles(cluster, history, keys, scratch=directory / f"{settings.data_dir.name}.{LATER_BACKUP}")
        yield path, partial(fetched_entries, entries), later


def show_plan(settings: Settings, plan: RestorePlan, goal: Goal, output: Output) -> None:
    count = plan.last_index - plan.snapshot.last.index
    output.line(f"Using {plan.snapshot.name} from {plan.store.directory} and {count:,} archived entries")
    if goal.index is not None or goal.time is not None:
        return
    with contextlib.suppress(DatabaseError):  # a damaged database may be the reason for the restore
        own = inspect_database(settings.database)
        if own.cluster_id == plan.ranges[-1].history.store.cluster_id and own.applied_index > plan.last_index:
            output.line(
                f"This host's database is newer: it has entry {own.applied_index}, and the restore ends at entry "
                f"{plan.last_index}.",
                style="yellow",
            )


def show_consequences(settings: Settings, used: UsedKeys, output: Output) -> list[str]:
    """Say what the restore leaves out, and which keys it may issue again. Return the warnings among that."""
    others = describe_databases(other_databases(settings.database))
    if others:
        output.line(f"Only DATABASES[{settings.database!r}] is restored, and not {others}.")
    if used.counters:
        output.line("New rows will get higher primary keys than those that are known to have been used.")
    warnings = [f"Some used keys may be unknown: {problem.rstrip('.')}." for problem in used.problems]
    holder = f"a row of {others}" if others else "a link or another system"
    if not used.has_database:
        warnings.append(
            f"Primary keys that were issued after {utc(used.known_until)} may be issued again, because this host has "
            f"no current database that shows them. If {holder} holds such a key, it will then refer to another object. "
            "Restore on a host that still has its database, or remove those references before you start the site."
        )
    for text in warnings:
        if output.as_json:
            output.note(text)
        else:
            output.line(text, style="yellow")
    return warnings


def command_to_reach(error: UnreachableGoal, chosen: BackupStore, options: dict[str, Any]) -> str:
    """Return this command, with the nearest goal that can be reached."""
    values = {
        "--storage": options["storage"],
        "--cluster-id": error.cluster_id,
        "--history": options["history"] if error.cluster_id == chosen.cluster_id else "",
        "--backup": options["backup"],
        "--to-index": error.index,
        "--move-aside": options["move_aside"],
    }
    words = ["python", "manage.py", "raft", "restore"]
    for name, value in values.items():
        if value not in ("", None):
            words += [name, str(value)]
    words += [f"--{name}" for name in ("replace", "drill", "unsigned", "noinput") if options[name]]
    return shlex.join(words)


def refuse_drill_over_member(settings: Settings) -> None:
    """Raise BackupError if the data directory belongs to a cluster that is not a drill.

    A drill would answer the site's requests at the member's address, beside the member's cluster.
    """
    if not (settings.data_dir / METADATA).exists():
        return
    metadata = find_metadata(settings.data_dir)
    if metadata is None or not is_drill(metadata.cluster_id):
        raise BackupError(
            f"{settings.data_dir} belongs to a cluster that is not a drill. Run the drill on a spare host. If this is "
            "one, first move its data aside with `raft recover --rejoin`."
        )


def make_room(
    settings: Settings, header: SnapshotHeader, entries: Entries, options: dict[str, Any], output: Output
) -> None:
    is_repeated = is_installed(settings, header)
    if is_repeated and has_restored_log(settings, header):
        for text in move_directory(settings, now_stamp()):
            output.line(text)
    if is_repeated and not (settings.data_dir / METADATA).exists():
        return
    if not is_repeated:
        refuse_copy(settings)
    if options["drill"]:
        refuse_drill_over_member(settings)
    if not options["replace"]:
        refuse_data(settings)
        return
    question = f"Move the data directory and database of {settings.node_id} aside and restore them from the backup?"
    rows = Loss() if is_repeated else rows_that_no_log_holds(settings)
    writes = discarded_writes(settings, header, entries(), rows)
    if count := writes.applied:
        output.line(f"The restore undoes {count:,} write{'s' * (count != 1)} of the old database.", style="yellow")
    loss = rows.plus(writes.only_in_log)
    if not rows.count and isinstance(options["move_aside"], int):  # an interrupted run may have moved the rows already
        options = options | {"move_aside": min(options["move_aside"], loss.count)}
    confirm_loss(output, question, loss, options)


def show_result(settings: Settings, made: Restored, warnings: list[str], output: Output) -> None:
    replayed = made.last_index - made.snapshot.index
    output.line(
        f"{settings.node_id} has the backup of entry {made.snapshot.index}"
        + (f" and {replayed:,} entries after it, up to entry {made.last_index}" if replayed else "")
        + f". The restore has reached {utc(made.last_log_time or made.snapshot.created_at)}. "
        + f"The new cluster's id is {made.configuration.cluster_id}.",
        style="green",
    )
    drill = is_drill(made.configuration.cluster_id)
    if drill:
        output.line(f"{DRILL_NOTICE.capitalize()}.")
    else:
        output.line(
            "Once started, the node runs the scheduled calls that were waiting at that point, even if the old cluster "
            "has run them since. If you are only practising, repeat this command with --drill first.",
            style="yellow",
        )
    steps = next_steps(settings, drill=drill)
    output.line("Then:")
    output.show(render_steps(steps))
    output.result(
        {
            "node_id": settings.node_id,
            "cluster_id": made.configuration.cluster_id,
            "snapshot_index": made.snapshot.index,
            "last_index": made.last_index,
            "last_log_time": made.last_log_time,
            "drill": drill,
            "not_restored": other_databases(settings.database),
            "warnings": warnings,
            "steps": steps,
        }
    )


def next_steps(settings: Settings, *, drill: bool) -> list[Step]:
    here = settings.node_id
    others = [node_id for node_id in settings.members if node_id != here]
    if drill or not others:
        return [raft_step(here, "run")]
    steps: list[Step] = []
    for node_id in others:
        steps += [Step(on=node_id, run=STOP), raft_step(node_id, "recover --rejoin")]
    steps += [raft_step(node_id, "run") for node_id in (here, *others)]
    return [*steps, raft_step(here, "add")]
