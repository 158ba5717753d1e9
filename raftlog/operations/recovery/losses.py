"""Counts the data that would be lost if this host's log or database were moved aside (rule: unreplicated rows).

There are two kinds: database rows that are not in any log, and log entries that have not been applied. Before moving
them aside, a subcommand asks the user to confirm their number (management/confirm.py).

This code runs on a subcommand's main thread.
"""

import contextlib
from typing import Final, NamedTuple

from django.db import Error as DjangoDatabaseError
from django.db.migrations.recorder import MigrationRecorder

from raftlog.apply.failures import is_damage
from raftlog.apply.metadata.position import check_position
from raftlog.apply.metadata.tables import ScheduledCall
from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.storage import IdentityMismatch, RecoveryError, StorageError
from raftlog.operations.inspection.read_log import DirectorySource, LogSource
from raftlog.operations.recovery.elsewhere import RunningMember, changed_by_others, count_missing, find_member
from raftlog.operations.recovery.survivors import SurvivorError, read_directory
from raftlog.raft.consensus.entries import SCHEMA, TRANSACTION
from raftlog.raft.log.raft_log import load_raft_log
from raftlog.raft.log.storage import Storage
from raftlog.snapshots.unreplicated import Found, count_rows, describe_rows, inspect_database

SHOWN: Final = 5  # maximum number of tables to name


class Loss(NamedTuple):
    """A number of rows or entries, and a description of them. The defaults mean that nothing would be lost."""

    count: int = 0  # type: ignore[assignment]  # shadows tuple.count(), which is not needed
    description: str = ""

    def plus(self, other: Loss) -> Loss:
        return Loss(self.count + other.count, ", and ".join(each.description for each in (self, other) if each.count))


def rows_that_no_log_holds(settings: Settings, storage: Storage | None = None) -> Loss:
    """Count the rows in this host's database that are not in any log. The node must be stopped.

    `storage` is the node's data directory if that is being kept, or None if it will be moved aside too.

    Every table is read and compared with what the log produced. Raises RecoveryError.
    """
    alias = settings.database
    try:
        found = _inspect(alias)
        if not found.tables:
            return Loss()
        if not found.applied_index:
            return _all(alias, found.tables, "they are not in any log")
        if storage is None and _is_only_member(settings):
            return _all(alias, found.tables, "no other host has them")
        if storage is not None and not _is_of(found, storage):
            return _all(alias, found.tables, "they come from a different log than this node's")
        return _changed(settings, find_member(settings), found)
    except DjangoDatabaseError as error:
        return _not_compared(alias, error)


def rows_that_no_member_has(settings: Settings) -> Loss:
    """Count the rows that the cluster lacks, before this host joins it with an empty database.

    If the cluster's log has this database's last applied entry, only tables modified outside the log are compared.
    Raises RecoveryError.
    """
    alias = settings.database
    try:
        found = _inspect(alias)
        if not found.tables:
            return Loss()
        member = find_member(settings)
        if member is None:
            return _all(alias, found.tables, "no other member can be reached to check for them")
        if found.applied_index and member.holds(found):
            return _changed(settings, member, found)
        return _missing(alias, member, found.tables)
    except DjangoDatabaseError as error:
        return _not_compared(alias, error)


def _not_compared(alias: str, error: DjangoDatabaseError) -> Loss:
    """Return the loss to assume after `error` has prevented the comparison of the rows.

    A corrupt database has no rows to count. After any other error, all rows count. Raises RecoveryError.
    """
    if is_damage(error):
        return Loss()
    try:
        return _all(alias, _inspect(alias).tables, f"they could not be compared ({error})")
    except DjangoDatabaseError as again:
        raise RecoveryError(
            f"the rows of DATABASES[{alias!r}] cannot be counted: {again}. Nothing was changed. "
            "Make the database readable, or move it away manually, and run this command again"
        ) from again


def _inspect(alias: str) -> Found:
    """Return the database's tables and log position, without the migrations table that any migrated database has."""
    found = inspect_database(alias)
    return found._replace(
        tables=[(schema, name) for schema, name in found.tables if name != MigrationRecorder.Migration._meta.db_table]
    )


def _all(alias: str, tables: list[tuple[str, str]], why: str) -> Loss:
    rows = count_rows(alias, tables)
    return Loss(rows, f"{describe_rows(len(tables), rows)}: {why}") if rows else Loss()


def _changed(settings: Settings, member: RunningMember | None, found: Found) -> Loss:
    """Count the rows that were written outside the log, or may have been because their table is unhashed."""
    tables = changed_by_others(settings.database, found.tables, unhashed=True)
    if member is None:
        why = "some of them were changed outside the log, or have no checksum yet"
        return _all(settings.database, tables, why)
    return _missing(settings.database, member, tables)


def _missing(alias: str, member: RunningMember, tables: list[tuple[str, str]]) -> Loss:
    try:
        missing = count_missing(member, alias, tables)
    except (RaftlogError, OSError) as error:
        return _all(alias, tables, f"{member.node_id} could not confirm that it has them ({error})")
    if not missing:
        return Loss()
    count = sum(missing.values())
    where = ", ".join(sorted(missing, key=lambda name: -missing[name])[:SHOWN]) + ", …" * (len(missing) > SHOWN)
    return Loss(
        count, f"{count:,} row{'s' * (count != 1)} that {member.node_id} lacks or has with other values (in {where})"
    )


def _is_only_member(settings: Settings) -> bool:
    try:
        servers = set(read_directory(settings.data_dir).configuration.servers)
    except SurvivorError:
        servers = set()
    return (servers or set(settings.members)) == {settings.node_id}


def _is_of(found: Found, storage: Storage) -> bool:
    try:
        is_recovering = storage.hard_state.load().recovery_id != 0
        check_position(found, load_raft_log(storage.log), storage.metadata.cluster_id, may_be_ahead=is_recovering)
    except IdentityMismatch:
        return False
    return True


def entries_not_applied(settings: Settings) -> Loss:
    """Count the writes in this node's log that are not in its database. The node must be stopped.

    A log that cannot be read, or is missing, counts as empty. Raises DatabaseError.
    """
    try:
        log = DirectorySource(settings.data_dir)
    except StorageError, OSError:
        return Loss()
    with contextlib.closing(log):
        applied = inspect_database(settings.database).applied_index
        count = count_writes_after(log, applied)
        text = f"{count:,} write{'s' * (count != 1)} in the log, after entry {applied}, not applied to the database"
        return Loss(count, text) if count else Loss()


def lost_by_leaving(settings: Settings) -> Loss:
    """Count the unapplied writes, and the scheduled calls, whose table `raft leave` drops. Raises DatabaseError."""
    alias, unapplied = settings.database, entries_not_applied(settings)
    tables = [(schema, name) for schema, name in inspect_database(alias).tables if name == ScheduledCall._meta.db_table]
    calls = count_rows(alias, tables)
    if not calls:
        return unapplied
    text = f"{calls:,} scheduled call{'s' * (calls != 1)}, which will be deleted and never run"
    return unapplied.plus(Loss(calls, text))


def count_writes_after(log: LogSource, index: int) -> int:
    """Count the writes after entry `index`. Compacted entries are included because they may have been writes."""
    last_index = log.last_index
    count = max(log.first_index - 1 - index, 0)
    index += count
    while index < last_index and (batch := log.read(index + 1, last_index)):
        count += sum(payload[0] in (TRANSACTION, SCHEMA) for payload in batch.payloads)
        index = batch.last_index
    return count + max(last_index - index, 0)  # a running node may compact its log meanwhile
