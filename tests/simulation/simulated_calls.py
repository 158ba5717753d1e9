"""Calls from outside to a simulated node: by applications of its host, by operators, and by broken connections."""

import contextlib
from collections.abc import Callable
from typing import Final, cast

from raftlog.exceptions.proposals import ConfigurationChangeRefused, NotLeader
from raftlog.raft.consensus.configuration import Configuration
from raftlog.raft.consensus.membership import ConcurrentChange
from raftlog.raft.consensus.messages import AppendEntries, InstallSnapshot, ReadIndexRequest, RequestVote, TimeoutNow
from raftlog.raft.coordinator.messages import CoordinatorRequest, ReadDone
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.deferred import run
from raftlog.raft.server.ports import Done, ForwardProposals, PeerMessage
from tests.simulation.safety import Violation
from tests.simulation.simulated_state import SimulatedSender, SimulatedState
lazy from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.simulation import Simulation

REQUESTS: Final = (
    AppendEntries,
    InstallSnapshot,
    RequestVote,
    ReadIndexRequest,
    TimeoutNow,
    ForwardProposals,
    CoordinatorRequest,
)


class NodeCalls:
    """The calls of SimulatedNode. The node does each one at once, or when its process is free."""

    simulation: Simulation
    node_id: str
    is_up: bool
    state: SimulatedState
    senders: dict[str, SimulatedSender]
    connections_lost = 0

    def local_now(self) -> float:
        raise NotImplementedError

    def knows(self, peer: str) -> bool:
        raise NotImplementedError

    def _when_free(self, action: Callable[[], None]) -> None:
        raise NotImplementedError

    # Callers

    def propose(self, payload: bytes, timeout: float, done: Done) -> None:
        """A caller on this host; `timeout` in seconds of this node's clock."""
        self._when_free(lambda: self.state.propose([([payload], self.local_now() + timeout, done)]))

    def read(self, timeout: float, done: ReadDone, *, accepts_lease: bool = False) -> None:
        self._when_free(lambda: self.state.read(self.local_now() + timeout, done, accepts_lease=accepts_lease))

    def confirm_primary(self, timeout: float, done: ReadDone) -> None:
        done(0, "")  # the simulated hosts have no PostgreSQL

    def serve(self, request: Callable[[ConsensusState], None]) -> None:
        """Any other request of a process on this host."""
        self._when_free(lambda: request(self.state))

    # Peers

    def hear(self, request: PeerMessage, reply: Callable[[PeerMessage], None]) -> None:
        """A request came over a connection of its own, which takes the answer (clones.py)."""
        if self.is_up and isinstance(request, REQUESTS) and self.knows(request.sender):
            self._when_free(lambda: self._answer(request, reply))

    def _answer(self, request: PeerMessage, reply: Callable[[PeerMessage], None]) -> None:
        if not (self.state.must_wait([request]) or self.state.log_writer_busy):
            self.state.handle_requests(request.sender, [request], reply)

    def connection_lost(self, peer: str) -> None:
        """As Peer._lose and RaftServer.peer_disconnected."""
        if self.is_up:
            self._when_free(lambda: self._connection_lost(peer))

    def _connection_lost(self, peer: str) -> None:
        state = self.state
        self.connections_lost += 1
        if peer in self.senders:
            self.senders[peer].connected = False
        with state.monitor:
            now = state.monitor.monotonic()
            state.raft.peer_reset(peer)
            state.connection_lost(peer, now)
            state.coordinator.locks.node_lost(peer, now)
            if state.raft.leader_id == peer:
                state.raft.suspect_leader(peer, now)
            afterwards = state.process_ready(now, wake=(peer,))
        run(afterwards)

    def transfer_leadership(self, to: str) -> None:
        self._when_free(lambda: self._transfer_leadership(to))

    def _transfer_leadership(self, to: str) -> None:
        state = self.state
        with state.monitor:
            now = state.monitor.monotonic()
            with contextlib.suppress(NotLeader, ValueError):  # a real operator would see the error
                state.raft.transfer_leadership(to, now)
            afterwards = state.process_ready(now, wake=state.peers)
        run(afterwards)

    # Operators

    def change_members(self, target: Configuration, based_on: int, done: Callable[[str], None]) -> None:
        """Ask this node for a change of the configuration at `based_on`. It calls done(""), or done(why it refuses).

        Does nothing if the target needs a disk that was lost meanwhile.
        """
        self._when_free(lambda: self._ask(lambda: self._change_members(target, based_on), done, target))

    def _change_members(self, target: Configuration, based_on: int) -> None:
        before = self.state.raft.configuration_index
        is_current = self._has_same_members_since(based_on)
        node, checks = cast("SimulatedNode", self), self.simulation.learner_checks
        checks.change_requested(node)
        try:
            self.state.call_locked(lambda raft, now: raft.change_configuration(target, based_on, now))
        except ConcurrentChange as error:
            if is_current:
                checks.current_change_refused(node, str(error))
            raise
        if not is_current:
            raise Violation(
                "compare and set",
                f"{self.node_id} takes a change made from the configuration at {based_on}, {before} is in force",
            )

    def _has_same_members_since(self, index: int) -> bool:
        """Whether the log has a configuration at `index`, and all later ones have the same permanent members."""
        since = {at: each.permanent_part for at, each in self.state.raft.log.configurations if at >= index}
        return index in since and all(each == since[index] for each in since.values())

    def abandon_change(self, done: Callable[[str], None]) -> None:
        self._when_free(
            lambda: self._ask(lambda: self.state.call_locked(lambda raft, now: raft.abandon_change(now)), done)
        )

    def _ask(
        self, request: Callable[[], None], done: Callable[[str], None], target: Configuration | None = None
    ) -> None:
        if target is not None and not self.simulation.tolerates(target):
            return
        try:
            request()
        except (ConfigurationChangeRefused, NotLeader) as error:
            done(str(error) or type(error).__name__)
        else:
            done("")
