"""Runs the admin's comparison of all rows, and remembers the latest result.

A site has many web processes, which come and go, so a node does this for them. It gives the result to the other
members, because an older result would otherwise take its place when this node stops. Nothing is stored on disk, since
a result quotes the rows that differ.
"""

import threading
from typing import Final

from msgspec.structs import replace

from raftlog.conf import Settings
from raftlog.operations.ask import in_parallel, send
from raftlog.operations.divergence.cluster_digest import MemberDigest, compare_rows, find_members
from raftlog.operations.divergence.comparison_requests import (
    GetComparison,
    KeepComparison,
    RowComparison,
    StartComparison,
)
from raftlog.raft.server.node_request import Acknowledgement
from raftlog.utils import clock

TIMEOUT: Final = 60.0  # seconds for each answer during a comparison
SHARE_TIMEOUT: Final = 2.0  # seconds for a member to accept the result


class ComparisonResults:
    """Runs one comparison of all rows at a time, on a thread of its own, and keeps the latest result. Thread-safe."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._lock = threading.Lock()  # guards the two fields below
        self._running: RowComparison | None = None
        self._finished: RowComparison | None = None

    @StartComparison.handler
    def start(self, request: StartComparison) -> Acknowledgement:
        with self._lock:
            if self._running is None:
                begun = RowComparison(began_at=clock.wall_seconds())
                threading.Thread(target=self._compare, args=[begun], name="raftlog-comparison", daemon=True).start()
                self._running = begun
        return Acknowledgement()

    @KeepComparison.handler
    def keep(self, request: KeepComparison) -> Acknowledgement:
        with self._lock:
            self._finished = request.comparison
        return Acknowledgement()

    @GetComparison.handler
    def latest(self, request: GetComparison) -> RowComparison | None:
        with self._lock:
            return self._running or self._finished

    def _compare(self, begun: RowComparison) -> None:
        addresses: dict[str, str] = {}
        try:
            status = find_members(self._settings)
            addresses = {node_id: member.address for node_id, member in status.members.items()}
            incarnations = {node_id: member.incarnation for node_id, member in status.members.items()}
            found = compare_rows(self._settings, status, [], TIMEOUT, self._note_progress)
            result = replace(begun, incarnations=incarnations, found=found)
        except Exception as error:  # noqa: BLE001  (the page displays any error)
            result = replace(begun, error=f"{type(error).__name__}: {error}")
        request = KeepComparison(result)
        try:
            in_parallel(
                lambda node_id: send(self._settings, request, target=addresses[node_id], timeout=SHARE_TIMEOUT),
                addresses,
            )
        finally:
            with self._lock:
                self._running, self._finished = None, result

    def _note_progress(self, members: list[MemberDigest]) -> None:
        progress = {member.node_id: member.error or f"{member.status.rows:,} rows" for member in members}
        with self._lock:
            if self._running is not None:
                self._running = replace(self._running, progress=progress)
