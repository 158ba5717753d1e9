"""Back up the live database to a single file, or list, inspect and verify backups.

The backup is taken from this host's database, whether or not its node is the leader, and does not block writes. If
there are other members, a leader must first confirm that the database is up to date. With --storage, the backup is
saved in a directory for this cluster in one of Django's STORAGES (use django-storages for an object store). If the
nodes have BACKUP_ENCRYPTION_KEYS, --storage needs them too. FILE is never encrypted.

A backup contains only the replicated database. Back up any other database, and uploaded files, separately.

A backup is a snapshot of the database at one log entry, with a digest of its content; new members fetch the same kind
of file from a peer. A SQLite snapshot is a database and a PostgreSQL snapshot is compressed SQL, so you can read them
with `sqlite3 -readonly FILE` and `zcat < FILE`.

--verify checks the signature and every checksum, then restores the backup into a temporary database. This needs as much
disk space as the database and, on PostgreSQL, a role with the CREATEDB privilege. With --storage, it examines only the
backups of this host's cluster.

Set BACKUP_INTERVAL and BACKUP_KEEP for scheduled backups, and ARCHIVE_INTERVAL for point-in-time recovery: the leader
then archives committed entries next to the backups. `raft restore` creates a new cluster from a backup and the archive.

--list also shows former clusters, whose files are never deleted automatically. If a copy of the cluster has written to
the same storage, it shows each history. Stop the copy, and then remove its files with --delete-history.

examples:
  manage.py raft backup /backup/shop.raftlog
  manage.py raft backup rescue.raftlog --allow-stale        copy a host that is stopped or has no leader
  manage.py raft backup --storage backups --keep 7          for cron, add --if-leader and run it on every host
  manage.py raft backup --storage backups --list
  manage.py raft backup --storage backups --verify          test the newest backup and read the archive
  manage.py raft backup --verify /backup/shop.raftlog       test that this host can restore the file
  manage.py raft backup --show /backup/shop.raftlog         show its last entry, members, tables and row counts

exit codes:
  0  success
  1  failed, or the backup is damaged; the message gives the reason
  3  skipped because of --if-leader: this host's node is not the leader
"""

import tempfile
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, Final

from django.core.management.base import CommandError, CommandParser

from raftlog.conf import Settings, current_settings
from raftlog.conf.aliases import describe_databases, other_databases
from raftlog.contrib.backups.choose_store import describe_cluster, own_cluster, stored_clusters
from raftlog.contrib.backups.freshness import confirm_up_to_date
from raftlog.contrib.backups.histories import (
    StoredHistory,
    choose_history,
    describe_history,
    exclusive_files,
    find_histories,
    history_as_data,
)
from raftlog.contrib.backups.make import (
    back_up_to_file,
    back_up_to_storage,
    describe_here,
    is_in_log_here,
    verify_file,
    verify_storage,
)
from raftlog.contrib.backups.member_keys import compare_keys_with_node
from raftlog.contrib.backups.names import StoredFile
from raftlog.contrib.backups.requests import ListBackups
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.management.confirm import add_noinput_argument, confirm
from raftlog.management.output import Output, table, utc
from raftlog.operations.ask import fetch_status, in_parallel, send
from raftlog.operations.recovery.cluster_ids import DRILL_NOTICE, is_drill, own_cluster_id
from raftlog.operations.recovery.copies import refuse_copy
from raftlog.snapshots.file import SnapshotHeader, read_header
from raftlog.snapshots.published import HOW_TO_KEEP_PRIVATE, why_path_is_published, why_storage_is_published

NOT_LEADER: Final = 3
SHOWN_TABLES: Final = 20  # --json lists them all

LOCK_TIMEOUT = 60.0  # seconds to wait for a scheduled backup, such as the first one of a new cluster


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("file", nargs="?", help="the backup file to write, show or verify")
    parser.add_argument("--storage", metavar="NAME", help="use this alias in Django's STORAGES instead of a file")
    parser.add_argument(
        "--keep", type=int, metavar="N", help="afterwards, keep only the newest N backups and their archive"
    )
    parser.add_argument("--if-leader", action="store_true", help="do nothing unless this host's node is the leader")
    parser.add_argument("--cluster-id", metavar="ID", help="whose files to examine (default: this host's)")
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--allow-stale", action="store_true", help="write FILE even if this host may lack recent writes")
    what.add_argument("--list", action="store_true", help="list the backups in --storage")
    what.add_argument("--show", action="store_true", help="describe FILE, reading only the metadata at its end")
    what.add_argument("--verify", action="store_true", help="test restoring FILE or the newest backup")
    what.add_argument("--delete-history", metavar="ID", help="delete what a copy of the cluster has stored")
    what.add_argument("--clear-conflict", action="store_true", help="confirm that no file of a copy is left")
    add_noinput_argument(parser)


def run(options: dict[str, Any], output: Output) -> int:
    settings = current_settings()
    if bool(options["file"]) == bool(options["storage"]):
        raise CommandError("Pass either FILE or --storage NAME, but not both.")
    if options["keep"] is not None and (options["keep"] < 1 or not options["storage"]):
        raise CommandError("--keep requires --storage NAME and a value of at least 1.")
    if options["allow_stale"] and options["storage"]:
        raise CommandError("--allow-stale requires FILE, because a storage would count the copy as the newest backup.")
    is_resolving = options["delete_history"] or options["clear_conflict"]
    if options["cluster_id"] and not (options["storage"] and (options["verify"] or is_resolving)):
        raise CommandError("--cluster-id requires --storage NAME, and --verify, --delete-history or --clear-conflict.")
    if options["list"]:
        list_backups(settings, options["storage"], output)
    elif options["show"]:
        show(settings, options["file"], output)
    elif options["verify"]:
        verify(settings, options, output)
    elif is_resolving:
        resolve_conflict(settings, options, output)
    elif options["if_leader"] and fetch_status(settings).role != "leader":
        output.line(f"Skipped: {settings.node_id} is not the leader.")
        output.result({"done": False, "node_id": settings.node_id})
        return NOT_LEADER
    else:
        back_up(settings, options, output)
    return 0


def back_up(settings: Settings, options: dict[str, Any], output: Output) -> None:
    refuse_copy(settings)
    if is_drill(own_cluster_id(settings)):
        raise CommandError(f"{DRILL_NOTICE.capitalize()}. To get a cluster that does, restore again without --drill.")
    describe, name = describe_here(settings), options["file"]
    reason = why_path_is_published(name) if name else why_storage_is_published(options["storage"], settings.cluster)
    if reason:
        advice = "Choose a place that nothing serves" if name else HOW_TO_KEEP_PRIVATE
        raise CommandError(f"The site could publish this backup, because {reason}. {advice}.")
    deleted: list[str] = []
    with output.progress("backup") as on_progress:
        if name:
            if not options["allow_stale"]:
                confirm_up_to_date(settings)
            header = back_up_to_file(settings.database, Path(name), describe, on_progress)
        else:
            compare_keys_with_node(settings)
            with closing(BackupStorage(settings, options["storage"])) as storage:
                header, name, deleted, listing = back_up_to_storage(
                    settings,
                    storage,
                    describe,
                    partial(is_in_log_here, settings),
                    on_progress,
                    options["keep"],
                    confirm_up_to_date=partial(confirm_up_to_date, settings),
                    lock_timeout=LOCK_TIMEOUT,
                )
            refresh_status(settings)
            if listing.conflicts:
                output.line(
                    "A copy of this cluster has written to the same storage, so no backup is deleted. See "
                    f"`manage.py raft backup --storage {storage.alias} --list`.",
                    style="yellow",
                )
            elif options["keep"] and len(listing.snapshots) > options["keep"] and not deleted:
                output.line("Nothing is deleted, because this host's log lacks the newest backup.", style="yellow")
    output.line(f"{name}: {summary(header)}", style="green")
    if options["allow_stale"]:
        output.line(f"This copy lacks any write after {utc(header.base.log_time)}.", style="yellow")
    left_out = show_left_out(settings, output)
    for old in deleted:
        output.line(f"deleted {old}")
    output.result({"done": True, "name": name, "deleted": deleted, "left_out": left_out, **as_data(header)})


def show_left_out(settings: Settings, output: Output) -> list[str]:
    """Name the project's databases that no backup of raftlog contains, and return their aliases."""
    aliases = other_databases(settings.database)
    if aliases:
        output.line(
            f"raftlog backs up only DATABASES[{settings.database!r}]. Back up {describe_databases(aliases)} "
            "separately.",
            style="yellow",
        )
    return aliases


def refresh_status(settings: Settings) -> None:
    """Have the nodes list the storage now. One may be down, or have no BACKUP_STORAGE."""
    targets = {**settings.members, settings.node_id: None}
    in_parallel(lambda node_id: send(settings, ListBackups(), target=targets[node_id], timeout=1.0), targets, 2.0)


def list_backups(settings: Settings, alias: str | None, output: Output) -> None:
    if not alias:
        raise CommandError("--list requires --storage NAME.")
    backups, clusters, histories = [], [], []
    own_id = own_cluster_id(settings)
    with closing(BackupStorage(settings, alias)) as storage:
        for cluster in stored_clusters(storage, settings.cluster):
            listing, owner = cluster.listing, {"cluster_id": cluster.store.cluster_id}
            clusters.append(cluster.as_data() | {"is_own": cluster.store.cluster_id == own_id})
            found = find_histories(cluster.store, listing)
            if listing.conflicts or len(found) > 1:
                for history in found:
                    is_own = is_in_log_here(settings, history.last)
                    histories.append({**owner, **history_as_data(history, found), "is_own": is_own})
            for each in listing.snapshots:
                history = next(history for history in found if each in history.snapshots)
                archived_to = history.archived_until(each.last).index if history.pieces else None
                backup = {"name": each.name, "made_at": each.made_at.isoformat(timespec="seconds")}
                backups.append({**owner, **backup, "index": each.last.index, "archived_to": archived_to})
    for data in clusters:
        show_cluster(data, backups, histories, output)
    if not clusters:
        output.line(f"{alias} has no backup of {settings.cluster}.")
    elif own_id and not all(data["is_own"] for data in clusters):
        output.line(
            f"The files of other clusters are kept until you delete their directories in {settings.cluster}/. "
            "raftlog.history() also reads the archives of this cluster's ancestors."
        )
    left_out = show_left_out(settings, output)
    output.result({"backups": backups, "clusters": clusters, "histories": histories, "left_out": left_out})


def show_cluster(
    cluster: dict[str, Any], backups: list[dict[str, Any]], histories: list[dict[str, Any]], output: Output
) -> None:
    """Print lines instead of a table, which would cut the names that you need to copy."""
    output.line(f"{'This cluster,' if cluster['is_own'] else 'Cluster'} {describe_cluster(cluster)}", style="bold")
    for each in backups:
        if each["cluster_id"] == cluster["cluster_id"]:
            archive = f", archived up to {each['archived_to']}" if each["archived_to"] else ""
            output.line(f"  {each['made_at']}, entry {each['index']}{archive}: {each['name']}")
    for each in histories:
        if each["cluster_id"] == cluster["cluster_id"]:
            whose = {True: " (in this host's log)", False: " (not in this host's log)", None: ""}[each["is_own"]]
            output.line(f"  history {describe_history(each)}{whose}", style="yellow")


def resolve_conflict(settings: Settings, options: dict[str, Any], output: Output) -> None:
    """Carry out --delete-history or --clear-conflict, for a storage that has files from a copy of the cluster.

    If the copy is still running, the nodes record the conflict again.
    """
    if not options["storage"]:
        raise CommandError("--delete-history and --clear-conflict require --storage NAME.")
    with closing(BackupStorage(settings, options["storage"])) as storage:
        store, listing, _, _ = own_cluster(settings, storage, options["cluster_id"] or "")
        if options["clear_conflict"]:
            confirm(output, f"Are all the files in {store.directory} from the same copy of the cluster?", options)
            files, is_resolved = [], True
        else:
            histories = find_histories(store, listing)
            files, is_resolved = confirm_deletion(settings, histories, options, output), len(histories) == 2
            # The oldest file goes last, because it names the history if this command must be repeated.
            store.delete(files[::-1], listing)
            output.line(f"Deleted {len(files):,} files.")
        if is_resolved:
            for marker in listing.conflicts:
                store.delete_marker(marker)
            output.line("The conflict is cleared.", style="green")
        else:
            output.line("Several histories remain. Delete those of the copy, and then pass --clear-conflict.")
    refresh_status(settings)
    output.result({"deleted": [file.name for file in files], "is_resolved": is_resolved})


def confirm_deletion(
    settings: Settings, histories: list[StoredHistory], options: dict[str, Any], output: Output
) -> list[StoredFile]:
    """Return the files to delete. Raises CommandError, BackupError."""
    history = choose_history(histories, options["delete_history"])
    if len(histories) == 1:
        raise CommandError("That is the only history. If it is the copy's, first make a backup of production.")
    if is_in_log_here(settings, history.last):
        raise CommandError("That is the history of this host. Run this command on a host whose history is to be kept.")
    files, text = exclusive_files(history, histories), describe_history(history_as_data(history, histories))
    confirm(output, f"Delete {len(files):,} files of history {text}? That cannot be undone.", options)
    return files


def show(settings: Settings, file: str | None, output: Output) -> None:
    if not file:
        raise CommandError("--show requires FILE.")
    header = read_header(file)
    voters = ", ".join(header.base.configuration.voters) or "–"
    facts = [
        ("cluster", f"{header.cluster} ({header.cluster_id or 'no id yet'})"),
        ("last entry", f"{header.index} of term {header.term}, log time {utc(header.base.log_time)}"),
        ("members", f"{voters} (as of entry {header.base.configuration_index})"),
        ("created", f"{utc(header.created_at)} by raftlog {header.raftlog}, {header.server}"),
        ("size", f"{header.database_bytes:,} bytes"),
        ("rows", f"{header.total_rows:,} in {len(header.rows)} tables"),
    ]
    output.show(table(["", ""], facts))
    largest = sorted(header.rows.items(), key=lambda each: (-each[1], each[0]))
    output.show(table(["table", "rows"], largest[:SHOWN_TABLES]))
    if len(largest) > SHOWN_TABLES:
        output.line(f"and {len(largest) - SHOWN_TABLES} smaller tables")
    left_out = show_left_out(settings, output)
    output.result({"left_out": left_out, **as_data(header)})


def verify(settings: Settings, options: dict[str, Any], output: Output) -> None:
    with output.progress("verify") as on_progress, tempfile.TemporaryDirectory() as directory:
        if options["file"]:
            header, entries = verify_file(settings, Path(options["file"]), on_progress), 0
        else:
            with closing(BackupStorage(settings, options["storage"])) as storage:
                cluster = own_cluster(settings, storage, options["cluster_id"] or "")
                header, entries = verify_storage(settings, cluster, Path(directory), on_progress)
    text = f", and {entries:,} archived entries after it" if options["storage"] else ""
    output.line(f"Verified: {summary(header)}{text}", style="green")
    left_out = show_left_out(settings, output)
    output.result({"ok": True, "archived_entries": entries, "left_out": left_out, **as_data(header)})


def summary(header: SnapshotHeader) -> str:
    return (
        f"{header.total_rows:,} rows in {len(header.rows)} tables, {header.database_bytes:,} bytes, entry "
        f"{header.index} of term {header.term}, {utc(header.created_at)}"
    )


def as_data(header: SnapshotHeader) -> dict[str, Any]:
    return {
        "vendor": header.vendor,
        "server": header.server,
        "cluster": header.cluster,
        "cluster_id": header.cluster_id,
        "index": header.index,
        "term": header.term,
        "log_time": header.base.log_time,
        "created_at": header.created_at,
        "raftlog": header.raftlog,
        "rows": header.total_rows,
        "tables": header.rows,
        "bytes": header.database_bytes,
        "digest": header.digest.hex(),
    }
