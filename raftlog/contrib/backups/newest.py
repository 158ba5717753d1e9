"""Tracks the cluster's newest backup in BACKUP_STORAGE, whoever made it, and what else a restore would find there.

A thread lists the storage, and the status only repeats its last result, so a slow storage delays nothing. The same
thread compares each listing with those of the other members.
"""

from contextlib import closing
from math import inf
from typing import Any, Final

from django.db import Error as DatabaseError

from raftlog.apply.metadata.former_clusters import Origin
from raftlog.conf import Settings
from raftlog.contrib.backups.report import PART, LastBackup
from raftlog.contrib.backups.requests import ListBackups
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.contrib.backups.storage_comparison import RECHECK_INTERVAL, Contents, StorageComparison
from raftlog.contrib.backups.store import BackupStore, Listing, stores_of
from raftlog.exceptions import RaftlogError
from raftlog.operations.inspection.committed_log import CommittedLog
from raftlog.operations.recovery.cluster_ids import database_origin
from raftlog.raft.server.component import Component
from raftlog.raft.server.threads import OnDeath, SetStatus
from raftlog.utils import clock

INTERVAL: Final = 60.0  # seconds between listings
UNFORMED_INTERVAL: Final = 0.5  # seconds between checks for whether the cluster has an ID
SEARCH_INTERVAL: Final = 6 * 3600.0  # seconds between searches for other clusters, for which Azure lists every file


class NewestBackup(Component):
    """Lists the storage in a thread, and reports the cluster's newest backup.

    The fields need no lock because each update is a single assignment.
    """

    def __init__(
        self, settings: Settings, log: CommittedLog, on_death: OnDeath, comparison: StorageComparison | None = None
    ) -> None:
        super().__init__(settings.node_id, on_death)
        self._settings = settings
        self._log = log
        self._comparison = comparison
        self._listing: Listing | None = None  # a failed attempt leaves it unchanged
        self._error = ""
        self._origin: Origin | None = None
        self._others: dict[str, Listing] = {}  # by ID, the other clusters of this name that have files
        self._searched_at = -inf
        self._thread = self.add_thread("backup-age", self._main, INTERVAL)

    def status(self) -> dict[str, Any]:
        listing = self._listing
        contents = _contents_of(listing)
        error = "an unexpected error; see the node's log" if self._thread.name in self.failures else self._error
        last_backup = LastBackup(
            made_at=contents.made_at,
            error=error or ("" if listing else "the storage has not been listed yet"),
            cannot_list=bool(error or self.overdue()),
            storage=self._settings.backup_storage,
            has_conflict=bool(listing and listing.conflicts),
            has_gap=bool(listing and listing.has_open_gap),
            other_clusters=sorted(self._others),
            unrestored_clusters=self._unrestored_clusters(),
            last_index=contents.last_index,
            lacks_files_of=self._comparison.lacks_files_of if self._comparison else [],
        )
        return {"parts": {PART: {"last_backup": last_backup}}}

    def _unrestored_clusters(self) -> list[str]:
        """Return the IDs of the unrelated clusters with backups in the storage, if this cluster was founded empty.

        Their backups may have the site's data.
        """
        origin = self._origin
        if origin is None or not origin.is_empty:
            return []
        return [
            cluster_id
            for cluster_id, other in sorted(self._others.items())
            if other.snapshots and (other.origin is None or other.origin.root_id != origin.root_id)
        ]

    @ListBackups.handler
    def list_now(self, request: ListBackups) -> None:
        self.wake()

    def note(self, listing: Listing) -> None:
        """Record a listing, which another thread may have made."""
        previous, self._listing = self._listing, listing
        # The storage answers again, has a new backup, or has been replaced.
        if self._error or _contents_of(listing).made_at != _contents_of(previous).made_at:
            self.wake()

    def join(self, timeout: float) -> list[str]:
        """Return without waiting for the thread, because the storage may hang. The thread no longer reads the log."""
        return []

    def _main(self, set_status: SetStatus) -> None:
        with closing(BackupStorage(self._settings, self._settings.backup_storage)) as storage:
            while not self.stopping.is_set():
                if cluster_id := self._log.state().cluster_id:
                    set_status("listing the backups")
                    self._list_and_compare(BackupStore(storage, self._settings.cluster, cluster_id))
                set_status("waiting to list the backups")
                self.wait_for_work(self._interval())

    def _interval(self) -> float:
        if not (self._origin or self._error):
            return UNFORMED_INTERVAL
        return RECHECK_INTERVAL if self._comparison and self._comparison.needs_recheck else INTERVAL

    def _list_and_compare(self, store: BackupStore) -> None:
        began_at = clock.monotonic()
        try:
            self._list(store)
            self._error = ""
        except (RaftlogError, OSError, DatabaseError) as error:
            self._error = str(error)
        if self._comparison and self._origin and not self.stopping.is_set():
            self._comparison.compare(_contents_of(None if self._error else self._listing), began_at)

    def _list(self, store: BackupStore) -> None:
        self._origin = self._origin or database_origin(self._settings, store.cluster_id)
        if self._origin is None:
            return
        self._listing = store.compare_with_log(
            lambda last: None if self.stopping.is_set() else self._log.contains(last)
        )
        cluster, now = self._settings.cluster, clock.monotonic()
        must_search = now - self._searched_at > SEARCH_INTERVAL
        known = [BackupStore(store.storage, cluster, cluster_id) for cluster_id in self._others]
        stores = stores_of(store.storage, cluster) if must_search else known
        listings = {other.cluster_id: other.listing() for other in stores if other.cluster_id != store.cluster_id}
        self._others = {cluster_id: listing for cluster_id, listing in listings.items() if listing.last}
        if must_search:
            self._searched_at = now


def _contents_of(listing: Listing | None) -> Contents:
    if listing is None or listing.last is None:
        return Contents(0.0, 0)
    return Contents(max((each.made_at.timestamp() for each in listing.snapshots), default=0.0), listing.last.index)
