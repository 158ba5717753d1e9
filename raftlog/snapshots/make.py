"""Creating a snapshot of a live database, and installing one (paper §7; docs/internals/storage.md).

A snapshot is an ordinary file, so it can be copied, sent in chunks, or kept as a backup.
"""

import contextlib
import logging
from collections.abc import Callable
from pathlib import Path

from django.db import connections

import raftlog
from raftlog.apply import features
from raftlog.apply.metadata.applied import SCHEMA_VERSION
from raftlog.apply.state_machine import DatabaseStateMachine
from raftlog.conf import current_settings
from raftlog.exceptions.storage import SnapshotError
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.log.access import create_private
from raftlog.raft.log.large_files import open_flushed, remove_in_steps
from raftlog.snapshots.engine import snapshot_engine
from raftlog.snapshots.file import (
    Position,
    SnapshotHeader,
    digest_content,
    read_header,
    rename_durably,
    seal,
    verify_snapshot,
)
from raftlog.snapshots.progress import Progress, ignore_progress
from raftlog.snapshots.signing import signing_keys
from raftlog.snapshots.space import Need
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.snapshots")

# Maps the (index, term) of the last applied entry to the base of a log that continues from that entry. Called
# before each attempt to copy the database. If the function raises, no snapshot is created.
type Describe = Callable[[int, int], LogBase]


def make_snapshot(
    alias: str, path: str | Path, describe: Describe, on_progress: Progress = ignore_progress
) -> SnapshotHeader:
    """Write a snapshot of `DATABASES[alias]` to `path`, which appears only once it is complete and durable.

    The database is read in a single transaction that does not block writers. Can be called from any thread. Raises
    SnapshotError, OSError, and whatever `describe` raises.
    """
    engine, target = snapshot_engine(alias), Path(path)
    part = target.with_name(f"{target.name}.part")
    begun: list[tuple[Position, LogBase]] = []
    created_at = clock.wall_microseconds()  # the snapshot lacks what is committed while it is being written

    def started(position: Position) -> None:
        if position.diverged:
            raise SnapshotError(
                f"cannot take a snapshot of a database that differs from the majority's ({position.diverged}): use "
                "another node, or repair this one first with `manage.py raft repair --database`"
            )
        base = describe(position.index, position.term)
        if (base.index, base.term) != (position.index, position.term):
            raise SnapshotError(
                f"the database is at entry {position.index} of term {position.term}, but the log is at entry "
                f"{base.index} of term {base.term}. Run `manage.py raft status` to see how to repair this node"
            )
        begun.append((position, base))

    create_private(part)
    try:
        rows, server = engine.make(alias, part, started, lambda done, total: on_progress(done, 2 * total))
        position, base = begun[-1]
        with open_flushed(part, "r+b") as file:
            size = file.seek(0, 2)
            header = SnapshotHeader(
                vendor=connections[alias].vendor,
                cluster=current_settings().cluster,
                cluster_id=position.cluster_id,
                base=base,
                tables_version=position.tables_version,
                feature_version=position.feature_version,
                raftlog=raftlog.__version__,
                server=server,
                rows=rows,
                database_bytes=size,
                digest=digest_content(file, size, lambda done, total: on_progress(total + done, 2 * total)),
                created_at=created_at,
            )
            seal(file, header, signing_keys(current_settings().secret_keys)[0])
        rename_durably(part, target)
    except BaseException:
        with contextlib.suppress(OSError):
            remove_in_steps(part)
        raise
    return header


def install_snapshot(
    alias: str,
    path: str | Path,
    on_progress: Progress = ignore_progress,
    move_aside: Callable[[], None] | None = None,
    *,
    may_move: bool = False,
) -> SnapshotHeader:
    """Verify a snapshot and replace the contents of `DATABASES[alias]` with the snapshot's, in a single transaction.

    Nothing may be applied concurrently, so call this from the apply thread or before the node starts, with no
    transaction open on `alias`.

    `move_aside` preserves the old database on a host whose node is stopped. On SQLite `move_aside` must move the file
    away, and is called once the new file is complete. On PostgreSQL `move_aside` must make a copy.

    `may_move` means that the caller has no further use for the file, which may then become the database.

    Raises SnapshotError or OSError, in which case the database is unchanged unless the message says "was installed".
    """
    engine, source = snapshot_engine(alias), Path(path)
    header = verify_snapshot(source, lambda done, total: on_progress(0, total))  # a small part of the time
    check_installable(alias, source, header)

    if move_aside:
        position = engine.replace(alias, source, header, on_progress, move_aside)
    else:
        position = engine.install(alias, source, header, on_progress, may_move=may_move)
    if (position.cluster_id, position.index, position.term) != (header.cluster_id, header.index, header.term):
        raise SnapshotError(
            f"{path} was installed, but the database is at entry {position.index} of term {position.term} instead "
            f"of entry {header.index} of term {header.term}. Install a snapshot from another node"
        )
    return header


def resume_install(alias: str, base_index: int) -> None:
    """Complete an interrupted installation before the database is opened. The log begins after `base_index`."""
    try:
        snapshot_engine(alias).resume_install(alias, base_index)
    except (SnapshotError, OSError) as error:
        fields = log_fields("snapshot_failed", reason=str(error))
        logger.error("the snapshot could not be installed: %s. The node will fetch another", error, extra=fields)


def dry_run_snapshot(alias: str, path: Path, on_progress: Progress = ignore_progress, *, is_live: bool) -> None:
    """Prove that this host can restore a verified snapshot, by restoring it and discarding the result.

    `is_live` means that `DATABASES[alias]` may be in use and must not be locked. Raises SnapshotError, OSError.
    """
    header = read_header(path)
    check_installable(alias, path, header)
    position = snapshot_engine(alias).dry_run(alias, path, header, on_progress, is_live=is_live)
    if (position.index, position.term) != (header.index, header.term):
        raise SnapshotError(f"{path} holds entry {position.index}, but its header says {header.index}. Make a new one")


def install_into(
    machine: DatabaseStateMachine,
    path: str | Path,
    on_progress: Progress = ignore_progress,
    *,
    may_move: bool = False,
) -> SnapshotHeader:
    """Install a snapshot under a running state machine, from the machine's thread.

    See install_snapshot() for errors.
    """
    machine.disconnect()
    may_move = may_move and not machine.last_applied  # resume_install() replaces no database that has data
    header = install_snapshot(machine.alias, path, on_progress=on_progress, may_move=may_move)
    machine.database_replaced()
    return header


def check_installable(alias: str, path: Path, header: SnapshotHeader) -> None:
    """Raise SnapshotError if the snapshot is from another database vendor or has tables that raftlog cannot use."""
    vendor = connections[alias].vendor
    if header.vendor != vendor:
        raise SnapshotError(
            f"{path} is a {header.vendor} snapshot, but DATABASES[{alias!r}] is {vendor}: use a {vendor} snapshot"
        )
    if header.tables_version > SCHEMA_VERSION:
        raise SnapshotError(
            f"{path} has version {header.tables_version} of raftlog's tables, but this raftlog supports only version "
            f"{SCHEMA_VERSION}; install raftlog {header.raftlog} or newer"
        )
    if header.tables_version < SCHEMA_VERSION:
        raise SnapshotError(
            f"{path} has version {header.tables_version} of raftlog's tables, which cannot be migrated to version "
            f"{SCHEMA_VERSION}; restore it with the build that made it, and export your data with `manage.py dumpdata`"
        )
    if text := features.refusal(f"{path}, from raftlog {header.raftlog},", header.feature_version):
        raise SnapshotError(text)


def make_durable(alias: str) -> int:
    """Sync `DATABASES[alias]` and return the applied index that would survive a power failure.

    Can be called from any thread. Raises SnapshotError, OSError.
    """
    return snapshot_engine(alias).make_durable(alias)


def estimated_size(alias: str) -> int:
    """Estimate the bytes of a snapshot of `DATABASES[alias]`. Thread-safe. Raises SnapshotError, OSError."""
    return snapshot_engine(alias).estimated_size(alias)


def space_to_install(alias: str, size: int) -> list[Need]:
    """Return the space that install_snapshot() takes besides the snapshot's own file, as far as it can be known."""
    return snapshot_engine(alias).space_to_install(alias, size)
