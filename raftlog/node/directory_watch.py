"""Stops an idle node whose data directory is gone (rule: files in place). A busy one notices at its next sync."""

from typing import Final

from raftlog.raft.log.storage import Storage
from raftlog.raft.server.component import Component
from raftlog.raft.server.threads import OnDeath, SetStatus

INTERVAL: Final = 2.0  # seconds between checks


class DirectoryWatch(Component):
    """Checks periodically that the data directory is still in place.

    If it is not, the thread dies with StorageFailed, which ends the node.
    """

    def __init__(self, storage: Storage, node_id: str, on_death: OnDeath) -> None:
        super().__init__(node_id, on_death)
        self._storage = storage
        self.add_thread("directory-watch", self._main)

    def _main(self, set_status: SetStatus) -> None:
        set_status("waiting to check the data directory")
        while self.wait_for_work(INTERVAL):
            self._storage.check_in_place()
