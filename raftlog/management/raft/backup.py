"""Make a backup of the database in one file, while the database is in use; list, show or verify backups.

The backup is made on this host, of its database, whether its node leads or not. Nobody's writes wait for it. With
--storage it goes to one of Django's STORAGES (object stores, through django-storages), in a folder of this cluster.

A backup is a snapshot: the database at one entry of the log, with a digest of its content. New members fetch the
same kind of file from a peer. A snapshot of SQLite is a database, and one of PostgreSQL is compressed SQL. So
`sqlite3 -readonly FILE` or `zcat < FILE` reads it.

--verify checks the signature and every checksum, and then restores the backup into a scratch database, which it removes
again. That takes as much disk space as the database, and on PostgreSQL a role with the CREATEDB privilege.

ARCHIVE_INTERVAL lets you go back to any moment between two backups: the leader then archives committed entries beside
the backups. BACKUP_INTERVAL and BACKUP_KEEP make backups regularly. `raft restore` makes a new cluster of it all.

examples:
  manage.py raft backup /backup/shop.raftlog
  manage.py raft backup --storage backups --keep 7          for cron: add --if-leader, and run it on every host
  manage.py raft backup --storage backups --list            what there is
  manage.py raft backup --storage backups --verify          tests the newest backup, and reads the archive
  manage.py raft backup --verify /backup/shop.raftlog       tests that this host can restore it
  manage.py raft backup --show /backup/shop.raftlog         its entry, its members, its tables and their rows

exit codes:
  0  done
  1  not done, or the backup is damaged: the message says why
  3  nothing was done: --if-leader, and this host's node does not lead
"""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Any, Final

from django.core.management.base import CommandError, CommandParser

from raftlog.backup.make import back_up_to_file, back_up_to_storage, describe_here, verify_file, verify_storage
from raftlog.backup.store import open_storage_named, stores_of
from raftlog.cluster.ask import fetch_status
from raftlog.conf import Settings, load_settings
from raftlog.management.output import Output, table, utc
from raftlog.snapshots.file import SnapshotHeader, read_header

NOT_LEADER: Final = 3
SHOWN_TABLES: Final = 20  # for people; --json has all


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("file", nargs="?", help="where to write it, or which one to show or verify")
    parser.add_argument("--storage", metavar="NAME", help="a key of Django's STORAGES, instead of a file")
    parser.add_argument(
        "--keep", type=int, metavar="N", help="afterwards keep the newest N backups and the archive after them"
    )
    parser.add_argument("--if-leader", action="store_true", help="only if this host's node leads")
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--list", action="store_true", help="list the backups in --storage")
    what.add_argument("--show", action="store_true", help="say what is in FILE; reads its end only")
    what.add_argument("--verify", action="store_true", help="restore the newest backup, or FILE, as a test")


def run(options: dict[str, Any], output: Output) -> int:
    settings = load_settings()
    if bool(options["file"]) == bool(options["storage"]):
        raise CommandError("give FILE or --storage NAME, and not both")
    if options["keep"] is not None and (options["keep"] < 1 or not options["storage"]):
        raise CommandError("--keep needs a number from 1 on, and --storage NAME")
    if options["list"]:
        list_backups(settings, options["storage"], output)
    elif options["show"]:
        show(options["file"], output)
    elif options["verify"]:
        verify(settings, options, output)
    elif options["if_leader"] and fetch_status(settings)["role"] != "leader":
        output.line(f"{settings.node_id} does not lead: nothing was done")
        output.result({"done": False, "node_id": settings.node_id})
        return NOT_LEADER
    else:
        back_up(settings, options, output)
    return 0


def back_up(settings: Settings, options: dict[str, Any], output: Output) -> None:
    if settings.state_machine != "database":
        raise CommandError(
            f"STATE_MACHINE is {settings.state_machine!r}: there is no database to back up. Remove that setting"
        )
    describe, name = describe_here(settings), options["file"]
    deleted: list[str] = []
    with output.progress("backup") as on_progress:
        if name:
            header = back_up_to_file(settings.database, Path(name), describe, on_progress)
        else:
            storage = open_storage_named(options["storage"])
            header, name, deleted = back_up_to_storage(settings, storage, describe, on_progress, options["keep"])
    output.line(f"{name}: {words(header)}", style="green")
    for old in deleted:
        output.line(f"deleted {old}")
    output.result({"done": True, "name": name, "deleted": deleted, **as_data(header)})


def list_backups(settings: Settings, alias: str | None, output: Output) -> None:
    if not alias:
        raise CommandError("--list needs --storage NAME")
    answer = []
    for store in stores_of(open_storage_named(alias), settings.cluster):
        archived_to = max((piece.last_index for piece in store.pieces()), default=None)
        for each in store.snapshots():
            found = {"cluster_id": store.cluster_id, "name": each.name, "made_at": each.made_at.isoformat()}
            answer.append({**found, "index": each.index, "archived_to": archived_to})
    output.show(
        table(["cluster id", "backup", "made at", "of entry", "archived up to"], [[*a.values()] for a in answer])
    )
    output.result({"backups": answer})


def show(file: str | None, output: Output) -> None:
    if not file:
        raise CommandError("--show needs FILE")
    header = read_header(file)
    voters = ", ".join(header.base.configuration.voters) or "–"
    facts = [
        ("cluster", f"{header.cluster} ({header.cluster_id or 'no id yet'})"),
        ("last entry", f"{header.index} of term {header.term}, log time {utc(header.base.log_time)}"),
        ("members", f"{voters} (as of entry {header.base.configuration_index})"),
        ("made", f"{utc(header.created_at)} by raftlog {header.raftlog}, {header.server}"),
        ("size", f"{header.content_bytes:,} bytes"),
        ("rows", f"{header.total_rows:,} in {len(header.rows)} tables"),
        *((f"hook {each.name}", f"{each.size:,} bytes") for each in header.attachments),
    ]
    output.show(table(["", ""], facts))
    largest = sorted(header.rows.items(), key=lambda each: (-each[1], each[0]))
    output.show(table(["table", "rows"], largest[:SHOWN_TABLES]))
    if len(largest) > SHOWN_TABLES:
        output.line(f"and {len(largest) - SHOWN_TABLES} smaller tables")
    output.result(as_data(header))


def verify(settings: Settings, options: dict[str, Any], output: Output) -> None:
    with output.progress("verify") as on_progress, tempfile.TemporaryDirectory() as folder:
        if options["file"]:
            header, entries = verify_file(settings, Path(options["file"]), on_progress), 0
        else:
            header, entries = verify_storage(settings, options["storage"], Path(folder), on_progress)
    text = f", and {entries:,} archived entries after it" if options["storage"] else ""
    output.line(f"whole: {words(header)}{text}", style="green")
    output.result({"ok": True, "archived_entries": entries, **as_data(header)})


def words(header: SnapshotHeader) -> str:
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
        "attachments": {each.name: each.size for each in header.attachments},
        "digest": header.digest.hex(),
    }
