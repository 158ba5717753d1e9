"""A running node's committed entries, as the threads for backups see them."""

from __future__ import annotations

from concurrent.futures import Future
from typing import Final, NamedTuple

from raftlog.exceptions import RaftlogError
from raftlog.exceptions.storage import LogCompacted
from raftlog.operations.backup.errors import StaleHost
from raftlog.operations.backup.names import LogPosition
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD, EntryBatch
from raftlog.raft.consensus.state import Role
from raftlog.raft.server.server import RaftServer

CONFIRM_TIMEOUT: Final = 2.0  # seconds for a majority to confirm the leader


class LogState(NamedTuple):
    cluster_id: str  # "" until this node is a member, because it may be replaying the log of a former cluster
    is_leader: bool
    base: LogPosition
    commit_index: int


class CommittedLog:
    """Thread-safe, and usable until the data directory is closed. Monitor: each method takes it."""

    def __init__(self, service: RaftServer) -> None:
        self._service = service
        self._state = service.state

    def state(self) -> LogState:
        with self._state.monitor:
            raft = self._state.raft
            member = raft.configuration.find(raft.node_id)
            is_member = member is not None and member.incarnation == raft.incarnation
            return LogState(
                cluster_id=raft.configuration.cluster_id if is_member else "",
                is_leader=raft.role is Role.LEADER and not self._state.stopping,
                base=LogPosition.of_base(raft.log.base),
                commit_index=raft.commit_index,
            )

    def read(self, first_index: int, last_index: int, max_bytes: int) -> EntryBatch:
        """Like LogStore.read(), for committed entries.

        Memory comes first, because an entry can commit while this node's disk lacks it or has a deposed leader's.
        """
        with self._state.monitor:
            log = self._state.raft.log
            if first_index <= log.base.index:
                raise LogCompacted(f"entry {first_index} has been compacted: the log begins after {log.base.index}")
            batch, last_on_disk = log.slice(first_index, last_index, max_bytes), log.window_first - 1
        return batch or self._state.log_store.read(first_index, min(last_index, last_on_disk), max_bytes)

    def contains(self, position: LogPosition) -> bool | None:
        """Return whether this cluster has committed an entry that is in the storage, or None if that is unknown."""
        state = self.state()
        if position.index > state.commit_index:
            if not (state.is_leader and self._read_fresh(CONFIRM_TIMEOUT)):
                return None  # a newer leader may have committed it
            state = self.state()
            if position.index > state.commit_index:
                return False
        if position.index == state.base.index:
            return position == state.base
        try:
            return LogPosition.in_batch(self.read(position.index, position.index, 1), position.index) == position
        except LogCompacted:
            return None

    def append_no_op(self) -> None:
        """As the leader, add an entry that no copy of the cluster has. Raises NotProposed."""
        self._state.call_locked(lambda raft, now: raft.propose([NO_OP_PAYLOAD], self._state.log_time(now), now))

    def confirm_up_to_date(self, timeout: float) -> None:
        """Raise StaleHost unless a fresh read succeeds within `timeout` seconds. A deposed leader's does not."""
        if not self._read_fresh(timeout):
            raise StaleHost(
                f"no backup was made, because no majority has confirmed within {timeout:g} s that this host's database "
                "is up to date"
            )

    def _read_fresh(self, timeout: float) -> bool:
        """After a linearizable read, this node has every entry that was committed before (§8)."""
        answer: Future[int] = Future()
        try:
            self._service.read(timeout, lambda index, reason: answer.set_result(index))
            index = answer.result(timeout)
        except (RaftlogError, TimeoutError):
            return False
        return 0 < index <= self.state().commit_index
