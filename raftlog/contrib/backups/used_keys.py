"""Finds the primary keys that were issued after the state that a restore returns to (rule: used keys).

This code runs on a subcommand's main thread, and changes nothing.
"""

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from django.db import DatabaseError, connections

from raftlog.apply.administration import dialect_of
from raftlog.apply.key_counters import Counters, key_counters_of
from raftlog.apply.transactions.fragments import FRAGMENT_TABLE, FragmentStore
from raftlog.apply.transactions.results import Refused
from raftlog.apply.transactions.write_set import Fragment, decode_write_set
from raftlog.conf import Settings
from raftlog.contrib.backups.archive import Keys
from raftlog.contrib.backups.choose_store import StoredCluster, stored_clusters
from raftlog.contrib.backups.download import fetch_snapshot
from raftlog.contrib.backups.histories import StoredHistory, find_histories
from raftlog.contrib.backups.names import StoredSnapshot
from raftlog.contrib.backups.saved_keys import load_saved_keys
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.consensus import InvalidEntry, MalformedEntry
from raftlog.operations.inspection.committed_log import LogPosition
from raftlog.operations.recovery.cluster_ids import find_metadata
from raftlog.raft.consensus.entries import HEADER_BYTES, WRITE_SET_KINDS, EntryBatch
from raftlog.snapshots.file import SnapshotHeader, check_signature, read_header, verify_snapshot
from raftlog.snapshots.progress import Progress
from raftlog.snapshots.unreplicated import clusters_ever, inspect_database


class LaterFiles(NamedTuple):
    """Where the storage may have files from after the restored state."""

    cluster: StoredCluster
    history: StoredHistory  # the one that is restored
    keys: Keys
    scratch: Path  # for a later backup


class UsedKeys(NamedTuple):
    counters: Counters  # those that may be ahead of the restored state's, and those that earlier restores have kept
    has_database: bool  # whether the replaced database continues the restored state, and so shows the latest keys
    known_until: int  # the log time up to which the backup and the storage show them
    problems: list[str]  # what could not be read


def find_used_keys(
    settings: Settings, path: Path, entries: Iterable[EntryBatch], later: LaterFiles | None, on_progress: Progress
) -> UsedKeys:
    """Return the key counters to raise, so that a restored cluster does not issue a primary key again.

    `path` and `entries` are what will be restored. Raises SnapshotError or OSError only if these cannot be read.
    """
    header = read_header(path)
    with closing(sqlite3.Connection("", isolation_level=None)) as temporary:
        search = _Search(settings, temporary, on_progress)
        restored = search.read_restored(path, header, entries)
        if later is not None:
            search.read_storage(later, restored)
    has_database = search.read_database(header, restored)
    return UsedKeys(search.counters_to_raise(), has_database, search.known_until, search.problems)


class _Search:
    """Collects the highest key counters from the backups, the archive and the database.

    `temporary` is an empty database, in which the fragments of large transactions are put together.
    """

    def __init__(self, settings: Settings, temporary: sqlite3.Connection, on_progress: Progress) -> None:
        self._settings = settings
        self._on_progress = on_progress
        self._engine = key_counters_of(connections[settings.database])
        temporary.execute(FRAGMENT_TABLE.format(**dialect_of("sqlite")))
        self._fragments = FragmentStore(temporary.cursor(), "", "?")
        self._restored: Counters = {}  # those of the backup that no restored entry moves
        self._highest: Counters = {}  # after the restored state
        self._existing: set[str] = set()  # the tables and counters of the restored state
        self.known_until = 0
        self.problems: list[str] = []

    def counters_to_raise(self) -> Counters:
        kept = self._engine.kept
        # Any counter that the restored state lacks may be a renamed one, whose old name is in use until `migrate`.
        later = [key for name, key in self._highest.items() if name not in self._existing and key > kept.get(name, 0)]
        self._add((name, max(later, default=0)) for name in self._engine.renamed & self._existing)
        self._add((name, max(key, self._restored.get(name, 0))) for name, key in kept.items())
        highest = sorted(self._highest.items())
        return {name: key for name, key in highest if name in kept or key > self._restored.get(name, 0)}

    def read_restored(self, path: Path, header: SnapshotHeader, entries: Iterable[EntryBatch]) -> LogPosition:
        """Return the last entry that is restored."""
        self._restored = self._engine.read_backup(path, header.database_bytes)
        self._existing = {*header.rows, *self._restored}
        last = LogPosition.of_base(header.base)
        for batch in entries:
            for name, _ in self._follow(batch):
                self._restored.pop(name, None)
                self._existing.add(name)
            last = LogPosition.in_batch(batch, batch.last_index)
        self._engine.renamed.clear()  # these renames are restored
        self.known_until = last.log_time or header.created_at
        return last

    def read_database(self, header: SnapshotHeader, restored: LogPosition) -> bool:
        """Add the key counters of this host's database, and those that an earlier restore has saved.

        Return the value for UsedKeys.has_database: whether this is a live database of the backup's cluster, or of a
        successor, that has reached the restored entry.
        """
        alias = self._settings.database
        self._add(load_saved_keys(self._settings).items())
        try:
            self._add(self._engine.read_database().items())
            found, clusters = inspect_database(alias), clusters_ever(alias)
        except DatabaseError as error:  # a damaged database may be the reason for the restore
            self.problems.append(f"DATABASES[{alias!r}] cannot be read ({error})")
            return False
        metadata = find_metadata(self._settings.data_dir)
        is_live = metadata is not None and metadata.cluster_id == found.cluster_id  # unlike a backup just restored
        return is_live and header.cluster_id in clusters and found.applied_index >= restored.index

    def read_storage(self, later: LaterFiles, restored: LogPosition) -> None:
        """Read the rest of the restored history, and what related clusters have stored since that time."""
        self._read_history(later.history, restored, later)
        try:
            others = list(_other_histories(self._settings, later))
        except RaftlogError as error:
            self.problems.append(str(error))
            return
        for history in others:
            if history.last.log_time > restored.log_time:
                earlier = [each for each in history.positions.values() if each.log_time <= restored.log_time]
                self._read_history(history, max(earlier, default=LogPosition(0, 0, 0)), later)

    def _read_history(self, history: StoredHistory, reached: LogPosition, later: LaterFiles) -> None:
        """Read the archive after `reached`. Where it has a gap, the newest backup shows the missing keys."""
        backup = history.snapshots[-1] if history.snapshots else None
        while (reached := self._read_archive(history, reached, later.keys)).index < history.last.index:
            if backup is not None and backup.last.index > reached.index:
                if self._read_backup(history, backup, later):
                    reached = backup.last
                backup = None
            elif starts := [piece.previous for piece in history.pieces if piece.previous.index > reached.index]:
                missing = f"{reached.index + 1}-{min(starts).index}"
                self.problems.append(f"entries {missing} cannot be read from the archive {history.store.directory}")
                reached = min(starts)
            else:
                return

    def _read_archive(self, history: StoredHistory, reached: LogPosition, keys: Keys) -> LogPosition:
        """Return the last entry before a gap or an unreadable file."""
        start, end = reached.index, history.archived_until(reached).index
        try:
            for batch in history.entries(reached, end, keys):
                self._add(self._follow(batch))
                reached = LogPosition.in_batch(batch, batch.last_index)
                self.known_until = max(self.known_until, reached.log_time)
                self._on_progress(reached.index - start, end - start)
        except RaftlogError as error:
            self.problems.append(str(error))
        return reached

    def _read_backup(self, history: StoredHistory, backup: StoredSnapshot, later: LaterFiles) -> bool:
        """Return whether the backup could be read."""
        try:
            fetch_snapshot(history.store, backup, later.scratch, self._on_progress)
            if later.keys is not None:
                check_signature(later.scratch, later.keys)
            header = verify_snapshot(later.scratch, self._on_progress)
            self._add(self._engine.read_backup(later.scratch, header.database_bytes).items())
        except (RaftlogError, OSError) as error:
            self.problems.append(f"{backup.name} cannot be read ({error})")
            return False
        finally:
            later.scratch.unlink(missing_ok=True)
        self.known_until = max(self.known_until, backup.last.log_time)
        return True

    def _follow(self, batch: EntryBatch) -> Iterator[tuple[str, int]]:
        for index, payload in enumerate(batch.payloads, batch.first_index):
            if payload[0] not in WRITE_SET_KINDS:
                continue
            try:
                yield from self._follow_write_set(payload[HEADER_BYTES:])
            except MalformedEntry, LookupError:  # no host has applied it (rule: malformed entries)
                continue
            except (InvalidEntry, Refused, sqlite3.Error) as error:
                self.problems.append(f"entry {index} cannot be read ({error})")

    def _follow_write_set(self, body: bytes) -> Iterator[tuple[str, int]]:
        write_set = decode_write_set(body)
        if write_set.is_fragment:
            for step in write_set.steps:
                if isinstance(step, Fragment):
                    with suppress(sqlite3.IntegrityError):  # its client has sent the entry twice
                        self._fragments.store(step, log_time=0)
        elif write_set.fragments is not None:
            yield from self._engine.follow(self._fragments.assemble(write_set.fragments))
            self._fragments.delete(write_set.fragments.stream)
        else:
            yield from self._engine.follow(write_set)

    def _add(self, counters: Iterable[tuple[str, int]]) -> None:
        for name, key in counters:
            self._highest[name] = max(self._highest.get(name, 0), key)


def _other_histories(settings: Settings, later: LaterFiles) -> Iterator[StoredHistory]:
    """Yield those of the clusters that are related to the restored one. Raises BackupError."""
    own = later.cluster
    for cluster in stored_clusters(own.store.storage, settings.cluster):
        if cluster.origin.root_id == own.origin.root_id and cluster.store.cluster_id != own.store.cluster_id:
            yield from find_histories(cluster.store, cluster.listing)
