"""Scheduled backups. The leader archives committed entries, and takes a snapshot when the latest one is too old.

Every node runs two threads, but only the leader's write. Every ARCHIVE_INTERVAL, *archive* stores the newly committed
entries, which bounds the data lost if the whole cluster is destroyed. *backup* takes a snapshot once the latest one is
older than BACKUP_INTERVAL, and deletes those in excess of BACKUP_KEEP. Without BACKUP_INTERVAL, it takes only those
that the archive needs as its start, and deletes nothing. Each thread has its own connection to the storage.

Any voter also archives when it stops, because it cannot know whether there will be another leader.
"""

import logging
import math
import re
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any, Final

from django.db import Error as DatabaseError

from raftlog.conf import Settings
from raftlog.contrib.backups.archiver import Archiver
from raftlog.contrib.backups.errors import BackupError, BackupInProgress, ClusterNotBegun, StaleHost
from raftlog.contrib.backups.make import back_up_to_storage
from raftlog.contrib.backups.report import PART, ScheduleStatus
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.contrib.backups.store import BackupStore, Listing
from raftlog.exceptions import RaftlogError
from raftlog.operations.inspection.committed_log import CommittedLog
from raftlog.operations.recovery.cluster_ids import is_drill
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.server.component import STEP_TIMEOUT, Component
from raftlog.raft.server.problems import Problem, WarningCode
from raftlog.raft.server.threads import NodeThread, OnDeath, SetStatus, in_background
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.backup")

PIECE_TIMEOUT: Final = 20.0  # seconds after which archiving is overdue, unless ARCHIVE_INTERVAL is longer
MAX_KEPT_BYTES: Final = 4 << 30  # limit on log files retained only because they have not been archived
NOTHING: Final = 1 << 62  # an index beyond every log
POLL_INTERVAL: Final = 60.0  # seconds between checks for whether a backup is due
FIRST_POLL: Final = 1.0  # seconds until the first such check, if there is an archive
BACKUP_TIMEOUT: Final = 86_400.0  # seconds after which a backup is overdue, if there is no BACKUP_INTERVAL
_FILE_NAME: Final = re.compile(r"\S+\.(?:entries|raftlog|marker)")  # it differs in each attempt
_ERRORS: Final = (RaftlogError, OSError, DatabaseError)


class BackupSchedule(Component):
    """The node component that makes backups. archive() and back_up_if_due() are one iteration of each thread.

    The fields need no lock because each update is a single assignment. Any thread may read them.
    """

    def __init__(
        self,
        settings: Settings,
        log: CommittedLog,
        describe: Callable[[int], LogBase],
        on_death: OnDeath,
        *,
        on_listing: Callable[[Listing], None] = lambda listing: None,
        refresh_member_keys: Callable[[], None] = lambda: None,
    ) -> None:
        super().__init__(settings.node_id, on_death)
        self._settings = settings
        self._log = log
        self._describe = describe
        self._archiver = Archiver(settings, log)
        # Why each thread's last attempt failed, if it did. Written by that thread and by the compaction thread.
        self._problems = {"archive": "", "backup": ""}
        self._has_failed = {"archive": False, "backup": False}  # unlike `_problems`, never for a large log alone
        self._on_listing = on_listing
        self._refresh_member_keys = refresh_member_keys
        # Seconds until the next attempt at the first backup, or 0 once this node has found or made one, as the leader.
        self._first_backup_delay = min(FIRST_POLL, settings.archive_interval)
        self._archive_thread: NodeThread | None = None
        self._backup_thread: NodeThread | None = None
        if settings.archive_interval:
            main = partial(self._repeat, "archive", lambda: settings.archive_interval, self.archive)
            self._archive_thread = self.add_thread("archive", main, max(settings.archive_interval, PIECE_TIMEOUT))
        if settings.backup_interval or settings.archive_interval:
            main = partial(self._repeat, "backup", self._poll_interval, self.back_up_if_due)
            self._backup_thread = self.add_thread("backup", main, min(self._backup_timeout, STEP_TIMEOUT))

    @property
    def _backup_timeout(self) -> float:
        return max(self._settings.backup_interval or BACKUP_TIMEOUT, POLL_INTERVAL)

    def _poll_interval(self) -> float:
        """Return the seconds between two checks of whether a backup is due.

        The first backup is due at once, because even a node that soon stops archives its entries.
        """
        return min(POLL_INTERVAL, self._settings.backup_interval or math.inf, self._first_backup_delay or math.inf)

    def status(self) -> dict[str, Any]:
        schedule = ScheduleStatus(
            archived_index=self._archiver.archived_index if self._settings.archive_interval else None,
            has_failed=self._has_failed["backup"] or self._is_retrying(self._backup_thread) or self._is_backup_stuck(),
            cannot_archive=(
                self._has_failed["archive"] or self._is_retrying(self._archive_thread) or self._is_archive_stuck()
            ),
        )
        warnings = [Problem(WarningCode.JOB_FAILED, f"{job}: {text}") for job, text in self._problems.items() if text]
        return {"parts": {PART: {"schedule": schedule}}, "warnings": warnings}

    def _is_retrying(self, thread: NodeThread | None) -> bool:
        return thread is not None and thread.name in self.failures

    def _is_backup_stuck(self) -> bool:
        """Return whether a backup has not finished by the time that the next one is due."""
        if self._backup_thread is None:
            return False
        return self._backup_thread.unchanged_for > self._backup_timeout

    def _is_archive_stuck(self) -> bool:
        """Return whether archiving has made no progress for longer than its interval.

        A long round is not a failure while it keeps storing pieces, as after an outage or a large upload.
        """
        if self._archive_thread is None:
            return False
        without_progress = min(self._archive_thread.unchanged_for, clock.monotonic() - self._archiver.saved_at)
        return without_progress > max(self._settings.archive_interval, POLL_INTERVAL)

    def _confirm_up_to_date(self) -> None:
        """Raise StaleHost unless a fresh read succeeds. A deposed leader's does not."""
        timeout = self._settings.proposal_timeout
        if not self._log.read_fresh(timeout):
            raise StaleHost(
                f"no backup was made, because no majority has confirmed within {timeout:g} s that this host's database "
                "is up to date"
            )

    def log_must_keep_after(self) -> int:
        """Return the index after which compaction must keep entries because they have not been archived.

        If the log files grow beyond MAX_KEPT_BYTES, compaction may remove them anyway, and a warning is logged.
        """
        if not self._settings.archive_interval or is_drill(self._log.state().cluster_id):
            return NOTHING
        size = sum(file.stat().st_size for file in self._settings.data_dir.glob("log-*.segment"))
        if size > MAX_KEPT_BYTES:
            self._failed(
                "archive",
                f"the log files exceed {MAX_KEPT_BYTES >> 20} MiB, so entries may be removed before they are "
                "archived. A restore cannot get past such a gap. Fix the storage, then make a new backup",
            )
            return NOTHING
        return self._archiver.archived_index

    def join(self, timeout: float) -> list[str]:
        """Archive the last entries. Raft has stopped by now, so this node acknowledges no further write."""
        deadline = clock.monotonic() + timeout
        if self._settings.archive_interval and not self._settings.is_temporary:
            try:
                # The archive thread may be waiting on a dead connection.
                in_background(f"{self._node_id}-last-archive", self._archive_last_entries).result(timeout)
            except _ERRORS as error:
                reason = str(error) or f"the storage has not answered within {timeout:g} s"
                logger.warning(
                    "entries after %d may not be archived: %s. Before a restore, start this node and stop it again",
                    self._archiver.archived_index,
                    reason,
                    extra=log_fields("backup_failed", about="archive", reason=reason),
                )
        return super().join(deadline - clock.monotonic())

    # The archive

    def archive(self, storage: BackupStorage) -> None:
        """Write newly committed entries if this node leads. Raises RaftlogError, OSError, DatabaseError."""
        if store := self._store_in(storage):
            listing = self._list(store)
            if self._log.state().is_leader:
                self._archiver.archive(store, listing, self.stopping.is_set)
                if listing.conflicts and not any(self._log.contains(head.last) for head in listing.heads):
                    # The files of an idle cluster would only look like the beginning of the copy's history.
                    self._log.append_no_op()
            else:
                self._archiver.observe(listing)

    def _archive_last_entries(self) -> None:
        self._refresh_member_keys()
        with closing(BackupStorage(self._settings, self._settings.backup_storage)) as storage:
            if store := self._store_in(storage):
                self._archiver.archive(store, self._list(store), lambda: False)

    # Backups

    def back_up_if_due(self, storage: BackupStorage) -> None:
        """Make a backup if this node leads and the newest one is old. Raises RaftlogError, OSError, DatabaseError."""
        store, settings = self._store_in(storage), self._settings
        if store is None or not self._log.state().is_leader:
            self._first_backup_delay = min(2 * self._first_backup_delay, settings.archive_interval)
            return
        if not self._is_due(self._list(store)):
            self._first_backup_delay = 0
            return
        self._first_backup_delay = min(2 * self._first_backup_delay, POLL_INTERVAL)  # in case it fails
        try:
            made = back_up_to_storage(
                settings,
                storage,
                lambda index, term: self._describe(index),
                self._log.contains,
                self._stop_if_asked,
                settings.backup_keep if settings.backup_interval else None,
                confirm_up_to_date=self._confirm_up_to_date,
            )
        except BackupInProgress, ClusterNotBegun:
            return
        self._first_backup_delay = 0
        self._on_listing(made.listing)
        index = made.header.index
        fields = log_fields("backup_made", index=index, about=made.name)
        logger.info("backup %s of entry %d; %d older files deleted", made.name, index, len(made.deleted), extra=fields)

    def _is_due(self, listing: Listing) -> bool:
        now, interval = clock.wall_seconds(), self._settings.backup_interval or math.inf
        # A backup from far in the future was made with a wrong clock, and must not suspend the schedule.
        recent = [file for file in listing.snapshots if abs(now - file.made_at.timestamp()) < interval]
        return listing.has_open_gap or all(self._log.contains(file.last) is False for file in recent)

    def _stop_if_asked(self, done: int, total: int) -> None:
        if self.stopping.is_set():
            raise BackupError("the node stopped before the backup was complete; the next leader will make another")

    # Shared by both threads

    def _store_in(self, storage: BackupStorage) -> BackupStore | None:
        cluster_id = self._log.state().cluster_id
        if not cluster_id or is_drill(cluster_id):
            return None
        return BackupStore(storage, self._settings.cluster, cluster_id)

    def _list(self, store: BackupStore) -> Listing:
        listing = store.compare_with_log(self._log.contains)
        self._on_listing(listing)
        return listing

    def _repeat(
        self, what: str, interval: Callable[[], float], work: Callable[[BackupStorage], None], set_status: SetStatus
    ) -> None:
        """Call `work` after each interval until the node stops, and record its failures. Both threads run this loop."""
        set_status(f"waiting for the next {what}")
        with closing(BackupStorage(self._settings, self._settings.backup_storage)) as storage:
            while not self.stopping.wait(interval()):
                set_status(f"bringing the {what} up to date")
                try:
                    self._refresh_member_keys()  # also on a follower, which may have to succeed a member with keys
                    work(storage)
                    self._has_failed[what] = False
                    self._problems[what] = ""
                except _ERRORS as error:
                    self._has_failed[what] = True
                    self._failed(what, str(error))
                set_status(f"waiting for the next {what}")

    def _failed(self, what: str, text: str) -> None:
        if _FILE_NAME.sub("", self._problems[what]) != _FILE_NAME.sub("", text):
            logger.warning(
                "%s: %s. The leader will retry automatically",
                what,
                text,
                extra=log_fields("backup_failed", about=what, reason=text),
            )
        self._problems[what] = text
