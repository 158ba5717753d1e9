"""Tracks when the cluster's newest backup in BACKUP_STORAGE was made, by whichever host or program.

A thread lists the storage, and the status only repeats its last result, so a slow storage delays nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from raftlog.conf import Settings
from raftlog.operations.backup.store import BackupError, BackupStore, open_storage_named
from raftlog.raft.server.component import Component, request
from raftlog.raft.server.threads import OnDeath

INTERVAL: Final = 60.0  # seconds between listings
UNFORMED_INTERVAL: Final = 0.5  # seconds between checks for whether the cluster has an ID
LIST_BACKUPS: Final = "list_backups"


class NewestBackup(Component):
    """Only its thread writes the fields."""

    def __init__(self, settings: Settings, cluster_id: Callable[[], str], on_death: OnDeath) -> None:
        super().__init__(settings.node_id, on_death)
        self._settings = settings
        self._cluster_id = cluster_id
        self._made_at = 0.0  # Unix time, or 0 if no backup has been seen. A failed listing leaves it unchanged
        self._error = "the storage has not been listed yet"
        self.add_thread("backup-age", self._main, INTERVAL)

    def status(self) -> dict[str, Any]:
        return {"last_backup": {"made_at": self._made_at, "error": self._error}}

    @request(LIST_BACKUPS)
    def list_now(self, arguments: object = None) -> None:
        self.wake()

    def join(self, timeout: float) -> list[str]:
        """Don't wait, because the storage may hang. The thread only reads, and uses nothing that the node closes."""
        return []

    def _main(self, set_status: Callable[[str], None]) -> None:
        while not self.stopping.is_set():
            if cluster_id := self._cluster_id():
                set_status("listing the backups")
                self._list(cluster_id)
            set_status("waiting to list the backups")
            self.wait_for_work(INTERVAL if cluster_id else UNFORMED_INTERVAL)

    def _list(self, cluster_id: str) -> None:
        try:
            storage = open_storage_named(self._settings.backup_storage)
            found = BackupStore(storage, self._settings.cluster, cluster_id).snapshots()
        except Exception as error:  # noqa: BLE001  (a storage's constructor can raise anything)
            self._error = str(error) if isinstance(error, BackupError) else f"{type(error).__name__}: {error}"
        else:
            self._made_at, self._error = max((each.made_at.timestamp() for each in found), default=0.0), ""
