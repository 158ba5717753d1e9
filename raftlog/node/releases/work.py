"""Shows a node that is about to restart which transactions are open on this host, and holds back new ones for it.

Each transaction has a shared lock on a marker (client/holds.py). On a busy host, that lock may never be free. To wait
for the transactions that are open now without holding anybody back, the node gives their marker another name, and puts
a new file in its place.
"""

import os
import threading
from contextlib import suppress
from pathlib import Path

from raftlog.client.holds import MAX_HOLD
from raftlog.client.open_work import has_work
from raftlog.raft.log.markers import EARLIER_TRANSACTIONS, HOLD, TRANSACTIONS
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import NodeRequest
from raftlog.raft.server.threads import OnDeath
from raftlog.utils import clock


class HasEarlierWork(NodeRequest[bool], frozen=True, tag="has_earlier_work"):
    """Asks whether an earlier transaction is open. With `as_of_now`, all open ones become earlier ones, if none is."""

    as_of_now: bool = False


class HoldWork(NodeRequest[bool], frozen=True, tag="hold_work"):
    """Holds back new work for `seconds` from now, and asks whether a transaction is open. 0 ends the sender's hold."""

    sender: str
    seconds: float


class HostWork(Component):
    """Answers a restarting node's requests about this host's open work, and holds back new work for it.

    It has no thread. The handlers raise OSError, for example on a full disk.
    """

    def __init__(self, node_id: str, data_dir: Path, on_death: OnDeath) -> None:
        super().__init__(node_id, on_death)
        self._data_dir = data_dir
        self._lock = threading.Lock()  # held by each handler
        self._held_until: dict[str, float] = {}  # Unix times, by the sender

    def on_serving(self) -> None:
        end_hold(self._data_dir)  # which has covered the restart

    @HasEarlierWork.handler
    def _has_earlier_work(self, request: HasEarlierWork) -> bool:
        with self._lock:
            if request.as_of_now and not has_work(self._data_dir, EARLIER_TRANSACTIONS):
                current, earlier = self._data_dir / TRANSACTIONS, self._data_dir / EARLIER_TRANSACTIONS
                earlier.unlink(missing_ok=True)
                earlier.hardlink_to(current)  # unlike a rename, this leaves no moment without the marker
                new = current.with_suffix(".new")
                new.touch()
                new.rename(current)
            return has_work(self._data_dir, EARLIER_TRANSACTIONS)

    @HoldWork.handler
    def _hold_work(self, request: HoldWork) -> bool:
        with self._lock:
            now = clock.wall_seconds()
            self._held_until[request.sender] = now + min(request.seconds, MAX_HOLD)
            self._held_until = {sender: until for sender, until in self._held_until.items() if until > now}
            if not self._held_until:
                end_hold(self._data_dir)
                return False
            until = max(self._held_until.values())
            with open(self._data_dir / HOLD, "ab") as marker:  # touch() would end the hold for a moment
                os.utime(marker.fileno(), (until, until))
            return has_work(self._data_dir, TRANSACTIONS) or has_work(self._data_dir, EARLIER_TRANSACTIONS)


def end_hold(data_dir: Path) -> None:
    """Let the hold lapse now. The marker stays, so that a call can tell that a hold has overlapped it."""
    with suppress(OSError):
        ends_at = min((data_dir / HOLD).stat().st_mtime, clock.wall_seconds())
        os.utime(data_dir / HOLD, (ends_at, ends_at))
