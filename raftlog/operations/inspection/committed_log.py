"""A running node's committed entries, as its components and other processes see them."""

from concurrent.futures import Future
from typing import Final, NamedTuple

from raftlog.exceptions import RaftlogError
from raftlog.exceptions.storage import LogCompacted, RecoveryError
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.consensus.state import Role
from raftlog.raft.server import snapshots
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.node_request import NodeRequest
lazy from raftlog.raft.server.server import RaftServer  # subcommands import this module, and run no server

CONFIRM_TIMEOUT: Final = 2.0  # seconds for a majority to confirm the leader


class LogPosition(NamedTuple):
    """Identifies an entry, and with it all earlier ones (rule: one history).

    Within one cluster, the index and the term do that (§5.3). A copy of the cluster elects leaders for the same terms,
    but they do not write the same index in the same microsecond.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index
    term: int
    log_time: int  # microseconds since the epoch

    @classmethod
    def of_base(cls, base: LogBase) -> LogPosition:
        return cls(base.index, base.term, base.log_time)

    @classmethod
    def in_batch(cls, batch: EntryBatch, index: int) -> LogPosition:
        return cls(index, batch.term_at(index), batch.log_time_at(index))


def describe_applied(state: ConsensusState, index: int) -> LogBase:
    """Describe an entry that this node has applied, using its log.

    Acquires the monitor. Raises RecoveryError if the log has been compacted beyond that entry.
    """
    try:
        return snapshots.base_at(state, index)
    except (IndexError, ValueError) as error:
        raise RecoveryError(
            f"the log does not contain entry {index}, which the database applied last: try again ({error})"
        ) from error


class LogState(NamedTuple):
    cluster_id: str  # "" until this node is a member, because it may be replaying the log of a former cluster
    is_leader: bool
    base: LogPosition
    commit_index: int


class ContainsEntry(NodeRequest[bool | None], frozen=True, tag="contains_entry"):
    """Asks whether the cluster has committed this entry. See CommittedLog.contains()."""

    position: LogPosition


class CommittedLog:
    """Reads the committed entries of a running node.

    It is thread-safe, and usable until the data directory is closed. Monitor: each method takes it.
    """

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
        """Return committed entries, with the same arguments and limits as LogStore.read().

        Memory comes first, because an entry can commit while this node's disk lacks it or has a deposed leader's.
        """
        with self._state.monitor:
            log = self._state.raft.log
            if first_index <= log.base.index:
                raise LogCompacted(f"entry {first_index} has been compacted: the log begins after {log.base.index}")
            batch, last_on_disk = log.slice(first_index, last_index, max_bytes), log.window_first - 1
        return batch or self._state.log_store.read(first_index, min(last_index, last_on_disk), max_bytes)

    def contains(self, position: LogPosition) -> bool | None:
        """Return whether this cluster has committed an entry, or None if that is unknown."""
        state = self.state()
        if position.index > state.commit_index:
            if not (state.is_leader and self.read_fresh(CONFIRM_TIMEOUT)):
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
        """Append a no-op on the leader, so that the log has an entry that no copy of the cluster has.

        Raises NotProposed.
        """
        self._state.call_locked(lambda raft, now: raft.propose_no_op(now))

    def read_fresh(self, timeout: float) -> bool:
        """Make a linearizable read, and return whether it has succeeded.

        If so, this node has every entry that was committed before the read (§8).
        """
        answer: Future[int] = Future()
        try:
            self._service.read(timeout, lambda index, reason: answer.set_result(index))
            index = answer.result(timeout)
        except RaftlogError, TimeoutError:
            return False
        return 0 < index <= self.state().commit_index
