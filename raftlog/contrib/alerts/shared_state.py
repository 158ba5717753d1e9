"""What the nodes must agree on, so that a new leader neither repeats a mail nor misses the end of a problem.

It cannot be in the log, because a cluster without a majority writes nothing. Instead, each node keeps a copy in its
data directory, and the nodes exchange their copies. The later of two changes wins.
"""

import threading
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from raftlog.raft.server.node_request import NodeRequest

FILE_NAME: Final = "alerts"


class Flag(msgspec.Struct, frozen=True, order=True):
    changed_at: float = 0.0  # Unix time
    is_set: bool = False
    summary: str = ""  # of a problem, as it was mailed


class AlertState(msgspec.Struct, frozen=True):
    mailed: dict[str, Flag] = {}  # by the key of a problem. Set until its end is mailed too
    drained: dict[str, Flag] = {}  # by node ID, because a host that is down cannot say that it is drained


class ExchangeAlertState(NodeRequest[AlertState], frozen=True, tag="exchange_alert_state"):
    """The receiver merges this state into its own, and answers with the result."""

    state: AlertState


class StoredState:
    """This node's copy. Thread-safe."""

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / FILE_NAME
        self._lock = threading.Lock()
        self.current = AlertState()  # replaced, but never changed
        with suppress(OSError, msgspec.DecodeError):  # the peers have it too, and at worst a mail is repeated
            self.current = msgspec.json.decode(self._path.read_bytes(), type=AlertState)

    def merge(self, other: AlertState) -> None:
        with self._lock:
            own = self.current
            merged = AlertState(_latest(own.mailed, other.mailed), _latest(own.drained, other.drained))
            if merged != own:
                self.current = merged
                with suppress(OSError):  # a full disk must still be mailed
                    self._path.write_bytes(msgspec.json.encode(merged))

    def note_drained(self, node_id: str, is_drained: bool, seen_at: float) -> bool:
        """Return whether that is news. An observation from before the latest change has no effect."""
        if is_drained == self.current.drained.get(node_id, Flag()).is_set:
            return False
        self.merge(AlertState(drained={node_id: Flag(seen_at, is_drained)}))
        return True

    def note_mailed(self, key: str, summary: str, is_open: bool, now: float) -> None:
        # The previous change may be from a host whose clock is ahead.
        changed_at = max(now, self.current.mailed.get(key, Flag()).changed_at + 0.001)
        self.merge(AlertState(mailed={key: Flag(changed_at, is_open, summary)}))


def _latest(first: dict[str, Flag], second: dict[str, Flag]) -> dict[str, Flag]:
    return {key: max(first.get(key, Flag()), second.get(key, Flag())) for key in first | second}
