"""Finds the members whose BACKUP_STORAGE has files that this node's lacks (rule: one storage)."""

from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from raftlog.contrib.backups.report import LastBackup, backup_status
from raftlog.contrib.backups.requests import ListBackups
from raftlog.operations.ask import PEER_TIMEOUT, in_parallel
from raftlog.operations.status.requests import GetStatus
from raftlog.raft.server.node_request import SendToPeer
from raftlog.utils import clock

RECHECK_INTERVAL: Final = 10.0  # seconds for which a file must stay missing, and between listings while one is


class Contents(NamedTuple):
    """How far a storage's files reach. Pruning lowers neither value."""

    made_at: float  # of the newest backup
    last_index: int

    @classmethod
    def of(cls, found: LastBackup | None) -> Contents:
        """Return what a node has last listed, which is nothing if that has failed."""
        return cls(0.0, 0) if found is None or found.error else cls(found.made_at, found.last_index)

    def lacks(self, other: Contents) -> bool:
        return self.made_at < other.made_at or self.last_index < other.last_index

    def common_with(self, other: Contents) -> Contents:
        return Contents(min(self.made_at, other.made_at), min(self.last_index, other.last_index))


class _Missing(NamedTuple):
    contents: Contents  # what a peer has reported
    since: float  # when the peer is prompted, in monotonic seconds


class StorageComparison:
    """Compares this node's listing of the storage with those that its peers report.

    One thread calls compare(). Any thread may read `lacks_files_of`.
    """

    def __init__(self, peers: Callable[[], list[str]], send: SendToPeer) -> None:
        self.lacks_files_of: list[str] = []
        self._peers = peers
        self._send = send
        self._missing: dict[str, _Missing] = {}  # by peer
        self._made_at = 0.0  # of the newest backup that the peers were prompted for
        self._prompted_at = -inf

    @property
    def needs_recheck(self) -> bool:
        return bool(self._missing)

    def compare(self, own: Contents, listed_at: float) -> None:
        """Compare a listing that began at the monotonic time `listed_at` with what the peers report."""
        next_prompt = self._prompted_at + RECHECK_INTERVAL  # or two nodes would prompt each other without a pause
        missing = {}
        for peer, reported in in_parallel(self._contents_of, self._peers(), 2 * PEER_TIMEOUT).items():
            earlier = self._missing.get(peer)
            if earlier is not None and own.lacks(earlier.contents.common_with(reported)):
                missing[peer] = earlier
            elif own.lacks(reported):
                missing[peer] = _Missing(reported, since=max(clock.monotonic(), next_prompt))
        self._missing = missing
        self.lacks_files_of = sorted(
            peer for peer, each in missing.items() if listed_at - each.since >= RECHECK_INTERVAL
        )
        if own.made_at > self._made_at or (missing and clock.monotonic() >= next_prompt):
            self._made_at = max(self._made_at, own.made_at)
            self._prompt_peers()

    def _contents_of(self, peer: str) -> Contents:
        return Contents.of(backup_status(self._send(peer, GetStatus())).last_backup)

    def _prompt_peers(self) -> None:
        """Have the peers list their storages, because their reports may be a minute old."""
        self._prompted_at = clock.monotonic()
        in_parallel(lambda peer: self._send(peer, ListBackups()), self._peers(), 2 * PEER_TIMEOUT)
