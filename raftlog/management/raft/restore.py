"""Create a new cluster from a backup and its archived entries, with this host as the first node.

The new cluster has a different ID, so it rejects nodes of the old cluster and does not have what they wrote
after the backup. When the node starts, it applies the archived entries like any other log. The other hosts then
join with empty data directories and databases, through `raft add`. A node of the old cluster stops serving when it
finds that one of its voters was restored with --replace.

To practise on a spare host, pass --drill. The new cluster then runs no scheduled calls and writes no backups.

By default, the whole archive is applied. For point-in-time recovery, --to-time and --to-index set the last entry to
restore. An entry's time is the log time that its leader assigned. A time without an offset is interpreted in TIME_ZONE.

Replicated files in MEDIA_ROOT are restored to the same point. Any others there are moved aside.

The backup and the archive must be signed with one of this cluster's SECRET_KEYS, so that nobody else can add rows.

If the command is interrupted, run it again with the same arguments.

examples:
  manage.py raft restore /backup/shop.raftlog
  manage.py raft restore --storage backups
  manage.py raft restore --storage backups --drill
  manage.py raft restore --storage backups --to-time "2026-03-01 14:59:59"     the second before a mistaken DELETE
  manage.py raft restore --storage backups --to-index 120345
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from django.core.management.base import CommandError, CommandParser

from raftlog.conf import Settings, load_settings
from raftlog.management.confirm import (
    add_confirm_arguments,
    confirm_loss,
    refuse_running_node,
    refuse_temporary_learner,
)
from raftlog.management.output import Output, render_steps, utc
from raftlog.management.raft.log import parse_time
from raftlog.operations.backup.choose_store import store_to_restore
from raftlog.operations.backup.cluster_ids import DRILL_NOTICE, find_metadata, is_drill
from raftlog.operations.backup.empty import move_directory, now_stamp
from raftlog.operations.backup.losses import Loss, rows_that_no_log_holds
from raftlog.operations.backup.restore import (
    Entries,
    Goal,
    Keys,
    Restored,
    archived_entries,
    choose_pieces,
    choose_snapshot,
    fetch_snapshot,
    refuse_data,
    refuse_unusable,
    restore,
)
from raftlog.operations.backup.store import BackupError
from raftlog.operations.backup.unfinished import has_restored_log, incarnations_to_replace, is_installed
from raftlog.operations.status.conditions import STOP, raft_step
from raftlog.raft.log.data_directory import METADATA
from raftlog.snapshots.file import SnapshotHeader, check_signature, read_header
from raftlog.snapshots.signing import signing_keys

INCOMING = "restore-incoming"


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("file", nargs="?", help="the backup file to restore")
    parser.add_argument("--storage", metavar="NAME", help="use this alias in Django's STORAGES instead of a file")
    parser.add_argument("--backup", metavar="NAME", default="", help="the backup in --storage (default: the newest)")
    parser.add_argument(
        "--cluster-id", metavar="ID", default="", help="whose backup, if --storage has several clusters"
    )
    parser.add_argument("--to-time", metavar="TIME", help="restore up to this time (ISO 8601)")
    parser.add_argument("--to-index", metavar="N", type=int, help="restore up to this entry")
    parser.add_argument("--replace", action="store_true", help="move this host's existing data aside")
    parser.add_argument("--drill", action="store_true", help="practise: run no scheduled calls, and write no backups")
    parser.add_argument("--unsigned", action="store_true", help="skip signature checks; only for storage you trust")
    add_confirm_arguments(parser)


def run(options: dict[str, Any], output: Output) -> None:
    settings = load_settings()
    if bool(options["file"]) == bool(options["storage"]):
        raise CommandError("Pass either FILE or --storage NAME, but not both.")
    refuse_temporary_learner(settings)
    refuse_running_node(settings)
    time = parse_time(options["to_time"], "--to-time")
    goal = Goal(options["to_index"], round(time.timestamp() * 1e6) if time else None)
    if goal.is_set and not options["storage"]:
        raise BackupError("--to-time and --to-index require --storage NAME, because a backup file has no archive.")
    keys = None if options["unsigned"] else signing_keys(settings.backup_secrets)
    with source(settings, goal, keys, options, output) as (path, entries):
        if keys is not None:
            check_signature(path, keys)
        with output.progress("verify") as on_progress:
            refuse_unusable(settings, path, entries, on_progress)
        header = read_header(path)
        replaced = () if options["drill"] else incarnations_to_replace(settings, header)
        make_room(settings, header, options, output)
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
            )
    show_result(settings, made, output)


@contextlib.contextmanager
def source(
    settings: Settings, goal: Goal, keys: Keys, options: dict[str, Any], output: Output
) -> Iterator[tuple[Path, Entries]]:
    """Yield the path of a local copy of the snapshot, and a function that reads the entries after the snapshot."""
    if options["file"]:
        yield Path(options["file"]), lambda header: iter(())
        return
    store = store_to_restore(settings, options["storage"], options["cluster_id"])
    snapshot = choose_snapshot(store, goal, options["backup"])
    pieces = choose_pieces(store, snapshot.index, goal, keys)
    output.line(f"Using {snapshot.name} from {store.directory} and {len(pieces)} archived log files")

    directory = settings.data_dir.absolute().parent
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / f"{settings.data_dir.name}.{INCOMING}"
    try:
        with output.progress("fetch") as on_progress:
            fetch_snapshot(store, snapshot, path, on_progress)
        yield path, lambda header: archived_entries(store, pieces, header, goal, keys)
    finally:
        path.unlink(missing_ok=True)


def refuse_drill_over_member(settings: Settings) -> None:
    """A drill would answer the site's requests at the member's address, beside the member's cluster."""
    if not (settings.data_dir / METADATA).exists():
        return
    metadata = find_metadata(settings.data_dir)
    if metadata is None or not is_drill(metadata.cluster_id):
        raise BackupError(
            f"{settings.data_dir} belongs to a cluster that is not a drill. Run the drill on a spare host. If this is "
            "one, first move its data aside with `raft recover --rejoin`."
        )


def make_room(settings: Settings, header: SnapshotHeader, options: dict[str, Any], output: Output) -> None:
    is_repeated = is_installed(settings, header)
    if is_repeated and has_restored_log(settings, header):
        for text in move_directory(settings, now_stamp()):
            output.line(text)
    if is_repeated and not (settings.data_dir / METADATA).exists():
        return
    if options["drill"]:
        refuse_drill_over_member(settings)
    if not options["replace"]:
        refuse_data(settings)
        return
    question = f"Move the data directory and database of {settings.node_id} aside and restore them from the backup?"
    confirm_loss(output, question, Loss() if is_repeated else rows_that_no_log_holds(settings), options)


def show_result(settings: Settings, made: Restored, output: Output) -> None:
    replayed = made.last_index - made.snapshot.index
    output.line(
        f"{settings.node_id} has the backup of entry {made.snapshot.index}"
        + (f" and {replayed:,} entries after it, up to entry {made.last_index}" if replayed else "")
        + f" ({utc(made.last_log_time)}); the new cluster's id is {made.configuration.cluster_id}.",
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
            "steps": steps,
        }
    )


def next_steps(settings: Settings, *, drill: bool) -> list[dict[str, str]]:
    here = settings.node_id
    others = [node_id for node_id in settings.members if node_id != here]
    if drill or not others:
        return [raft_step(here, "run")]
    steps = []
    for node_id in others:
        steps += [{"on": node_id, "run": STOP}, raft_step(node_id, "recover --rejoin")]
    steps += [raft_step(node_id, "run") for node_id in (here, *others)]
    return [*steps, raft_step(here, "add")]
