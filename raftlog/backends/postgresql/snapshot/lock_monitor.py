"""Reports in the node's status that the database has nearly outgrown its server's room for locks (lock_limit.py)."""

from contextlib import suppress
from typing import Any, Final

import psycopg

from raftlog.backends.postgresql.snapshot import lock_limit
from raftlog.conf import Settings
from raftlog.raft.server.component import Component
from raftlog.raft.server.threads import OnDeath, SetStatus

INTERVAL: Final = 15.0  # seconds


class LockMonitor(Component):
    """The component that periodically compares the locks that a restore needs with the server's limit.

    The `lock-limit` thread owns `_shortage`, which others read without a lock.
    """

    def __init__(self, settings: Settings, on_death: OnDeath) -> None:
        super().__init__(settings.node_id, on_death)
        self._alias = settings.database
        self._shortage = ""
        self.add_thread("lock-limit", self._main)

    def status(self) -> dict[str, Any]:
        return {"parts": {"postgresql": {"lock_shortage": self._shortage}}}

    def _main(self, set_status: SetStatus) -> None:
        while True:
            set_status("counting the locks that a restore takes")
            with suppress(psycopg.Error):  # the apply thread reports a server that is down
                usage = lock_limit.measure(self._alias)
                self._shortage = usage.describe() if usage.is_near_limit else ""
            set_status("waiting to count the locks that a restore takes")
            if not self.wait_for_work(INTERVAL):
                return
