"""Back up the live database to a single file, or list, inspect and verify backups.

The backup is taken from this host's database, whether or not its node is the leader, and does not block writes. With
--storage, it is saved in a directory for this cluster in one of Django's STORAGES (use django-storages for an object
store).

A backup is a snapshot of the database at one log entry, with a digest of its content; new members fetch the same kind
of file from a peer. A SQLite snapshot is a database and a PostgreSQL snapshot is compressed SQL, so you can read them
with `sqlite3 -readonly FILE` and `zcat < FILE`.

--verify checks the signature and every checksum, then restores the backup into a temporary database. This needs as much
disk space as the database and, on PostgreSQL, a role with the CREATEDB privilege. With --storage, it examines only the
backups of this host's cluster.

Set BACKUP_INTERVAL and BACKUP_KEEP for scheduled backups, and ARCHIVE_INTERVAL for point-in-time recovery: the leader
then archives committed entries next to the backups. `raft restore` creates a new cluster from a backup and the archive.

examples:
  manage.py raft backup /backup/shop.raftlog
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

from __future__ import annotations

import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from django.core.management.base import CommandError, CommandParser

from raftlog.conf import Settings, load_settings
from raftlog.exceptions import RaftlogError
from raftlog.management.output import Output, table, utc
from raftlog.operations.ask import ask, fetch_status
from raftlog.operations.backup.choose_store import store_to_verify
from raftlog.operations.backup.cluster_ids import DRILL_NOTICE, is_drill, own_cluster_id
from raftlog.operations.backup.make import (
    back_up_to_file,
    back_up_to_storage,
    describe_here,
    verify_file,
    verify_storage,
)
from raftlog.operations.backup.newest import LIST_BACKUPS
from raftlog.operations.backup.store import open_storage_named, stores_of
from raftlog.snapshots.file import SnapshotHeader, read_header
from raftlog.snapshots.published import why_path_is_published, why_storage_is_published

NOT_LEADER: Final = 3
SHOWN_TABLES: Final = 20  # --json lists them all


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("file", nargs="?", help="the backup file to write, show or verify")
    parser.add_argument("--storage", metavar="NAME", help="use this alias in Django's STORAGES instead of a file")
    parser.add_argument(
        "--keep", type=int, metavar="N", help="afterwards, keep only the newest N backups and their archive"
    )
    parser.add_argument("--if-leader", action="store_true", help="do nothing unless this host's node is the leader")
    parser.add_argument("--cluster-id", metavar="ID", default="", help="whose backup to verify (default: this host's)")
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--list", action="store_true", help="list the backups in --storage")
    what.add_argument("--show", action="store_true", help="describe FILE, reading only the metadata at its end")
    what.add_argument("--verify", action="store_true", help="test restoring FILE or the newest backup")


def run(options: dict[str, Any], output: Output) -> int:
    settings = load_settings()
    if bool(options["file"]) == bool(options["storage"]):
        raise CommandError("Pass either FILE or --storage NAME, but not both.")
    if options["keep"] is not None and (options["keep"] < 1 or not options["storage"]):
        raise CommandError("--keep requires --storage NAME and a value of at least 1.")
    if options["cluster_id"] and not (options["verify"] and options["storage"]):
        raise CommandError("--cluster-id requires --storage NAME and --verify.")
    if options["list"]:
        list_backups(settings, options["storage"], output)
    elif options["show"]:
        show(options["file"], output)
    elif options["verify"]:
        verify(settings, options, output)
    elif options["if_leader"] and fetch_status(settings).role != "leader":
        output.line(f"Skipped: {settings.node_id} is not the leader.")
        output.result({"done": False, "node_id": settings.node_id})
        return NOT_LEADER
    else:
        back_up(settings, options, output)
    return 0


def back_up(settings: Settings, options: dict[str, Any], output: Output) -> None:
    if is_drill(own_cluster_id(settings)):
        raise CommandError(f"{DRILL_NOTICE.capitalize()}. To get a cluster that does, restore again without --drill.")
    describe, name = describe_here(settings), options["file"]
    reason = why_path_is_published(name) if name else why_storage_is_published(options["storage"], settings.cluster)
    if reason:
        raise CommandError(f"The site could publish this backup, because {reason}. Choose a place that nothing serves.")
    deleted: list[str] = []
    with output.progress("backup") as on_progress:
        if name:
            header = back_up_to_file(settings.database, Path(name), describe, on_progress)
        else:
            storage = open_storage_named(options["storage"])
            header, name, deleted = back_up_to_storage(settings, storage, describe, on_progress, options["keep"])
            with suppress(RaftlogError, OSError):  # the node is not running, or has no BACKUP_STORAGE
                ask(settings, LIST_BACKUPS, timeout=1.0)
    output.line(f"{name}: {summary(header)}", style="green")
    for old in deleted:
        output.line(f"deleted {old}")
    output.result({"done": True, "name": name, "deleted": deleted, **as_data(header)})


def list_backups(settings: Settings, alias: str | None, output: Output) -> None:
    if not alias:
        raise CommandError("--list requires --storage NAME.")
    answer = []
    for store in stores_of(open_storage_named(alias), settings.cluster):
        archived_to = max((piece.last_index for piece in store.pieces()), default=None)
        for each in store.snapshots():
            found = {"cluster_id": store.cluster_id, "name": each.name, "made_at": each.made_at.isoformat()}
            answer.append({**found, "index": each.index, "archived_to": archived_to})
    output.show(
        table(["cluster id", "backup", "created", "last entry", "archived up to"], [[*a.values()] for a in answer])
    )
    output.result({"backups": answer})


def show(file: str | None, output: Output) -> None:
    if not file:
        raise CommandError("--show requires FILE.")
    header = read_header(file)
    voters = ", ".join(header.base.configuration.voters) or "–"
    facts = [
        ("cluster", f"{header.cluster} ({header.cluster_id or 'no id yet'})"),
        ("last entry", f"{header.index} of term {header.term}, log time {utc(header.base.log_time)}"),
        ("members", f"{voters} (as of entry {header.base.configuration_index})"),
        ("created", f"{utc(header.created_at)} by raftlog {header.raftlog}, {header.server}"),
        ("size", f"{header.content_bytes:,} bytes"),
        ("rows", f"{header.total_rows:,} in {len(header.rows)} tables"),
        ("uploads", f"{header.files.size:,} bytes"),
    ]
    output.show(table(["", ""], facts))
    largest = sorted(header.rows.items(), key=lambda each: (-each[1], each[0]))
    output.show(table(["table", "rows"], largest[:SHOWN_TABLES]))
    if len(largest) > SHOWN_TABLES:
        output.line(f"and {len(largest) - SHOWN_TABLES} smaller tables")
    output.result(as_data(header))


def verify(settings: Settings, options: dict[str, Any], output: Output) -> None:
    with output.progress("verify") as on_progress, tempfile.TemporaryDirectory() as directory:
        if options["file"]:
            header, entries = verify_file(settings, Path(options["file"]), on_progress), 0
        else:
            store = store_to_verify(settings, options["storage"], options["cluster_id"])
            header, entries = verify_storage(settings, store, Path(directory), on_progress)
    text = f", and {entries:,} archived entries after it" if options["storage"] else ""
    output.line(f"Verified: {summary(header)}{text}", style="green")
    output.result({"ok": True, "archived_entries": entries, **as_data(header)})


def summary(header: SnapshotHeader) -> str:
    return (
        f"{header.total_rows:,} rows in {len(header.rows)} tables, {header.content_bytes:,} bytes, entry "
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
        "bytes": header.content_bytes,
        "upload_bytes": header.files.size,
        "digest": header.digest.hex(),
    }
