"""Scheduled backups. The leader archives committed entries, and takes a snapshot when the latest one is too old.

Every node runs two threads, but only the leader's do any work. Every ARCHIVE_INTERVAL, *archive* writes the newly
committed entries, which bounds the data lost if the whole cluster is destroyed. *backup* takes a snapshot once the
latest one is older than BACKUP_INTERVAL, and deletes those in excess of BACKUP_KEEP.

A new leader may archive some entries again, which is harmless because committed entries are identical on all nodes.
"""

from __future__ import annotations

import io
import logging
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.backup.archive import Piece, write_piece
from raftlog.operations.backup.cluster_ids import is_drill
from raftlog.operations.backup.make import back_up_to_storage
from raftlog.operations.backup.store import BackupError, BackupStore, open_storage_named, piece_name
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.consensus.state import Role
from raftlog.raft.log.interface import LogStore
from raftlog.raft.server.component import STEP_TIMEOUT, Component
from raftlog.raft.server.server import RaftServer
from raftlog.snapshots.published import why_storage_is_published
from raftlog.snapshots.signing import signing_keys
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.backup")

PIECE_BYTES: Final = 16 << 20
PIECE_TIMEOUT: Final = 20.0  # seconds after which archiving is overdue, unless ARCHIVE_INTERVAL is longer
READ_BYTES: Final = 1 << 20
MAX_KEPT_BYTES: Final = 4 << 30  # limit on log files retained only because they have not been archived
NOTHING: Final = 1 << 62  # an index beyond every log
POLL_INTERVAL: Final = 60.0  # seconds between checks for whether a backup is due


class BackupSchedule(Component):
    """The node component that makes backups. archive() and back_up_if_due() are one iteration of each thread.

    The fields need no lock because each update is a single assignment. Any thread may read them.
    """

    def __init__(
        self,
        settings: Settings,
        service: RaftServer,
        store: LogStore,
        describe: Callable[[int], LogBase],
        on_death: Callable[[str, BaseException], None],
    ) -> None:
        """Raises BackupError if BACKUP_STORAGE does not name a usable storage."""
        super().__init__(settings.node_id, on_death)
        self._settings = settings
        self._state = service.state
        self._log = store
        self._describe = describe
        self._storage = open_storage_named(settings.backup_storage)
        # Archiving continues after this index; earlier entries are archived, in a backup, or compacted. It is -1 until
        # the archive has been read. The archive thread writes this field and the next two.
        self.archived_index = -1
        # Whether this node was the leader, and of which cluster, when archive() last ran.
        self._led = False
        self._cluster_id = ""
        # Why each thread's last attempt failed, if it did. Written by that thread and by the compaction thread.
        self._problems = {"archive": "", "backup": ""}
        self.on_backup: Callable[[], None] = lambda: None  # the node sets it once, before start()
        if settings.archive_interval:
            main = partial(self._repeat, "archive", settings.archive_interval, self.archive)
            self.add_thread("archive", main, max(settings.archive_interval, PIECE_TIMEOUT))
        if settings.backup_interval:
            interval = min(POLL_INTERVAL, settings.backup_interval)
            main = partial(self._repeat, "backup", interval, self.back_up_if_due)
            self.add_thread("backup", main, min(max(settings.backup_interval, POLL_INTERVAL), STEP_TIMEOUT))

    def status(self) -> dict[str, Any]:
        return {
            "backup": {"archived_index": max(self.archived_index, 0) if self._settings.archive_interval else None},
            "warnings": [f"{what}: {problem}" for what, problem in self._problems.items() if problem],
        }

    def log_must_keep_after(self) -> int:
        """Return the index after which compaction must keep entries because they have not been archived.

        If the log files grow beyond MAX_KEPT_BYTES, compaction may remove them anyway, and a warning is logged.
        """
        if not self._settings.archive_interval or is_drill(self._state.raft.configuration.cluster_id):
            return NOTHING
        size = sum(file.stat().st_size for file in self._settings.data_dir.glob("log-*.segment"))
        if size > MAX_KEPT_BYTES:
            self._failed(
                "archive",
                f"the log files exceed {MAX_KEPT_BYTES >> 20} MiB, so entries may be removed before they are "
                "archived. A restore cannot get past such a gap. Fix the storage, then make a new backup",
            )
            return NOTHING
        return max(self.archived_index, 0)

    # The archive

    def archive(self) -> None:
        """Write newly committed entries to the storage. Raises RaftlogError, OSError."""
        is_leader, commit_index, cluster_id = self._leadership()
        if not cluster_id or is_drill(cluster_id):
            return
        self._refuse_if_published()
        store = BackupStore(self._storage, self._settings.cluster, cluster_id)
        if not (is_leader and self._led and cluster_id == self._cluster_id):
            self.archived_index = self._found_in(store)
        self._led, self._cluster_id = is_leader, cluster_id
        while is_leader and self.archived_index < commit_index and not self.stopping.is_set():
            self._archive_piece(store, commit_index)

    def _found_in(self, store: BackupStore) -> int:
        pieces = store.pieces()
        if pieces:
            return max(piece.last_index for piece in pieces)
        base = self._log.base
        if base.configuration.cluster_id not in ("", store.cluster_id):
            return base.index  # leave no gap after the former cluster's archive (rule: former clusters)
        snapshots = store.snapshots()
        return snapshots[-1].index if snapshots else base.index

    def _archive_piece(self, store: BackupStore, commit_index: int) -> None:
        base = self._log.base
        if self.archived_index < base.index:
            logger.warning(
                "entries %d-%d were compacted before they were archived: a restore cannot get past them. Make a new "
                "backup (raft backup --storage %s)",
                self.archived_index + 1, base.index, self._settings.backup_storage,
                extra=log_fields("archive_gap", index=self.archived_index + 1),
            )  # fmt: skip
            self.archived_index = base.index
            return
        first_index = self.archived_index + 1
        batches = self._read(first_index, commit_index)
        last_index, file = batches[-1].last_index, io.BytesIO()
        piece = Piece(store.cluster_id, self._term_before(first_index), batches)
        write_piece(file, piece, signing_keys(self._settings.secret_keys)[0])
        store.save(piece_name(first_index, last_index), file)
        self.archived_index = last_index
        logger.debug("archived entries %d-%d", first_index, last_index)

    def _read(self, first_index: int, last_index: int) -> list[EntryBatch]:
        batches: list[EntryBatch] = []
        size, index = 0, first_index
        while index <= last_index and size < PIECE_BYTES:
            batch = self._log.read(index, last_index, READ_BYTES)
            batches.append(batch)
            size += batch.payload_bytes
            index = batch.last_index + 1
        return batches

    def _term_before(self, first_index: int) -> int:
        """Raises BackupError if the preceding entry is no longer in the log."""
        try:
            with self._state.monitor:
                return self._state.raft.log.term_at(first_index - 1)
        except IndexError as error:
            text = f"the entry before {first_index} has been compacted, so the next attempt will skip ahead: {error}"
            raise BackupError(text) from error

    # Backups

    def back_up_if_due(self) -> None:
        """Make a backup if this node leads and the newest one is old. Raises RaftlogError, OSError, DatabaseError."""
        is_leader, _, cluster_id = self._leadership()
        if not is_leader or not cluster_id or is_drill(cluster_id):
            return
        self._refuse_if_published()
        settings = self._settings
        snapshots = BackupStore(self._storage, settings.cluster, cluster_id).snapshots()
        if snapshots and clock.wall_microseconds() / 1e6 - snapshots[-1].made_at.timestamp() < settings.backup_interval:
            return
        header, name, deleted = back_up_to_storage(
            settings,
            self._storage,
            lambda index, term: self._describe(index),
            self._stop_if_asked,
            settings.backup_keep,
        )
        self.on_backup()
        fields = log_fields("backup_made", index=header.index, about=name)
        logger.info("backup %s of entry %d; %d older files deleted", name, header.index, len(deleted), extra=fields)

    def _stop_if_asked(self, done: int, total: int) -> None:
        if self.stopping.is_set():
            raise BackupError("the node stopped before the backup was complete; the next leader will make another")

    # Shared by both threads

    def _refuse_if_published(self) -> None:
        if reason := why_storage_is_published(self._settings.backup_storage, self._settings.cluster):
            raise BackupError(
                f"nothing is stored, because {reason}, which the site could publish. Give BACKUP_STORAGE a location "
                "of its own, and restart the node"
            )

    def _leadership(self) -> tuple[bool, int, str]:
        with self._state.monitor:
            raft = self._state.raft
            return raft.role is Role.LEADER, raft.commit_index, raft.configuration.cluster_id

    def _repeat(self, what: str, interval: float, work: Callable[[], None], set_status: Callable[[str], None]) -> None:
        """Body of both threads."""
        set_status(f"waiting for the next {what}")
        while not self.stopping.wait(interval):
            set_status(f"bringing the {what} up to date")
            try:
                work()
                self._problems[what] = ""
            except (RaftlogError, OSError) as error:
                self._failed(what, str(error))
            set_status(f"waiting for the next {what}")

    def _failed(self, what: str, text: str) -> None:
        if self._problems[what] != text:
            logger.warning(
                "%s: %s. The leader will retry automatically",
                what,
                text,
                extra=log_fields("backup_failed", about=what, reason=text),
            )
        self._problems[what] = text
