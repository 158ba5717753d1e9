"""`raft restore`: builds the first node of a new cluster from a snapshot and the archived entries that follow it.

The data directory is created as if the log had been compacted up to the snapshot. The archived entries are appended up
to the goal, followed by a configuration with this node as the only voter. A sole voter commits its whole log, so the
node applies these entries at startup like any others. A last entry records the primary keys that have been used since,
and raises their counters (rule: used keys).

The new cluster ID is written to the directory's metadata first and to the log last. A node refuses to start if the two
differ, so an interrupted restore is never mistaken for a complete one.

This code runs on a subcommand's main thread.
"""

import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from django.db import connections

from raftlog.apply import features
from raftlog.apply.key_counters import Counters, key_counters_of
from raftlog.apply.transactions.write_set import encode_write_set
from raftlog.conf import Settings
from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.node_user import make_data_directory
from raftlog.contrib.backups.saved_keys import save_keys
from raftlog.operations.recovery.cluster_ids import new_cluster_id
from raftlog.operations.recovery.empty import keep_database, move_directory, now_stamp
from raftlog.operations.recovery.new_cluster import begin_new_cluster, open_directory
from raftlog.raft.consensus.configuration import Configuration
from raftlog.raft.consensus.entries import (
    FEATURE_VERSION,
    OPEN_SESSION,
    SCHEMA,
    TRANSACTION,
    EntryBatch,
    client_payload,
)
from raftlog.raft.log.data_directory import LOCK, METADATA
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.raft.log.raft_log import load_raft_log
from raftlog.snapshots.file import SnapshotHeader, read_header, verify_snapshot
from raftlog.snapshots.make import check_installable, install_snapshot
from raftlog.snapshots.progress import Progress, ignore_progress
from raftlog.snapshots.unreplicated import inspect_database

type Entries = Callable[[], Iterator[EntryBatch]]  # reads the entries after a snapshot


@dataclass(frozen=True, slots=True)
class Restored:
    """The result of a restore."""

    snapshot: SnapshotHeader
    last_index: int  # of the last archived entry, or of the snapshot if there is none
    last_log_time: int
    configuration: Configuration


def refuse_data(settings: Settings) -> None:
    """Raise BackupError if this host already has a data directory or a database."""
    found = []
    if (settings.data_dir / METADATA).exists():
        found.append(f"a node's data directory in {settings.data_dir}")
    if inspect_database(settings.database).tables:
        found.append(f"tables in DATABASES[{settings.database!r}]")
    if found:
        raise BackupError(f"this host has {' and '.join(found)}: pass --replace to move them aside first")


def refuse_unusable(settings: Settings, path: Path, entries: Entries, on_progress: Progress) -> None:
    """Read the snapshot and the entries after it, and change nothing. Raises RaftlogError, OSError."""
    header = verify_snapshot(path, on_progress)
    if header.cluster != settings.cluster:
        raise BackupError(
            f"{path.name} belongs to cluster {header.cluster!r}, but RAFTLOG['CLUSTER'] is {settings.cluster!r}: "
            "set it to the backup's name"
        )
    check_installable(settings.database, path, header)
    for batch in entries():
        for index, payload in enumerate(batch.payloads, batch.first_index):
            version = features.decode(payload) if payload[0] == FEATURE_VERSION else 0
            if text := features.refusal(f"archived entry {index}", version):
                raise BackupError(f"{text}. To stop before that entry, use --to-index {index - 1}")


def restore(
    settings: Settings,
    path: Path,
    entries: Entries,
    on_progress: Progress,
    note: Callable[[str], None] = lambda text: None,
    *,
    replace: bool = False,
    replaced_incarnations: tuple[str, ...] = (),
    drill: bool = False,
    used_keys: Counters | None = None,
    on_saving: Progress = ignore_progress,
) -> Restored:
    """Create this host's data directory and database from the snapshot at `path` and the entries after that snapshot.

    With `replace`, the old ones are moved aside once the new database is complete, and `note` is called for each.
    `on_saving` gets the progress of copying the old database, which on PostgreSQL takes as long as a backup. New rows
    get higher keys than `used_keys`. The caller must have run check_signature() and refuse_unusable(). Raises
    BackupError, WrongSignature, SnapshotError, StorageError, OSError, DirectoryInUse.
    """
    stamp = now_stamp()
    header = read_header(path)

    def move_aside() -> None:
        for text in keep_database(settings, stamp, on_saving):
            note(text)

    with ExitStack() as stack:
        if settings.data_dir.exists():  # no process may become the node while its database is replaced
            stack.callback(RealFileSystem().lock(str(settings.data_dir / LOCK)).release)
        if used_keys:
            save_keys(settings, header, used_keys)
        install_snapshot(settings.database, path, on_progress, move_aside)
    if replace:
        for text in move_directory(settings, stamp):
            note(text)
    make_data_directory(settings)
    with open_directory(
        settings,
        cluster_id=new_cluster_id(drill=drill),
        new_incarnation=uuid.uuid4().hex,
        replaced_incarnations=replaced_incarnations,
    ) as storage:
        storage.log.reset_to(header.base)
        last_term, last_log_time = header.base.term, header.base.log_time
        for batch in entries():
            storage.log.append(batch)
            last_term, last_log_time = batch.last_term, batch.runs[-1].log_time
        storage.log.sync()
        last_index, last_term = storage.log.last_index, max(last_term, header.base.committed_in)
        _, last_configuration = load_raft_log(storage.log).configuration  # the entries may span several clusters
        configuration = begin_new_cluster(
            storage,
            last_configuration.cluster_id,
            settings.address,
            last_term=last_term,
            last_log_time=last_log_time,
            shared_index=last_index,
            first_entries=_raising_entries(settings, used_keys, last_index + 1) if used_keys else (),
        )
    return Restored(header, last_index, last_log_time, configuration)


def _raising_entries(settings: Settings, counters: Counters, configuration_index: int) -> list[bytes]:
    """Return the payloads that open a client session after the configuration, and then raise the counters."""
    session, session_index = uuid.uuid4().bytes, configuration_index + 1
    write_set = key_counters_of(connections[settings.database]).raising(counters, base=session_index)
    kind = SCHEMA if write_set.is_schema else TRANSACTION
    return [
        client_payload(OPEN_SESSION, session, sequence=0, acknowledged_below=0, body=b"raft restore"),
        client_payload(kind, session, sequence=1, acknowledged_below=0, body=encode_write_set(write_set)),
    ]
