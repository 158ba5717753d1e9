"""Temporary learners in a simulated cluster: they start, stop, die, fall silent and return (rule: temporary learners).

A learner is a node like any other, so clients use it and the other faults hit it too. It asks to join and to leave as
node/temporary_membership.py does. Its requests may be lost or late, and may reach a deposed leader.
"""

import random
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from raftlog.exceptions.proposals import ConfigurationChangeRefused, LeaderBusy, NotLeader
from raftlog.raft.consensus.configuration import Server
from raftlog.raft.server.ports import PeerMessage
from tests.simulation.faults import operation, transfer
from tests.simulation.pulling import SnapshotChunk, SnapshotRequest
from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.simulation import Simulation

REQUEST_INTERVAL: Final = 0.25  # seconds
LEASE_SHARE: Final = 0.4  # of the learners in a run with leases


class TemporaryNode(SimulatedNode):
    """A temporary learner. After a crash it starts again with its disk, until it is destroyed."""

    is_temporary = True

    def __init__(self, simulation: Simulation, node_id: str, rng: random.Random) -> None:
        super().__init__(simulation, node_id, rng)
        self.peers = [node.node_id for node in simulation.permanent_nodes]
        self.address = f"sim://{node_id}"
        self.is_leaving = False
        # The virtual times until which it receives nothing, and no part of a snapshot.
        self.unreachable_until = self.snapshot_delayed_until = 0.0
        if rng.random() >= LEASE_SHARE:
            self.settings = replace(self.settings, read_lease=False)

    def start(self) -> None:
        if self in self.simulation.learners:
            super().start()
            self._schedule_request()

    def destroy(self) -> None:
        """End the host for good, with its applications."""
        if self in self.simulation.learners:
            self.fail(power=self.rng.random() < 0.5)
            self.leases.applications_ended()
            self.simulation.remove_learner(self)

    def deliver(self, message: PeerMessage | SnapshotRequest | SnapshotChunk) -> None:
        is_delayed = isinstance(message, SnapshotChunk) and self._lasts(self.snapshot_delayed_until)
        if not (is_delayed or self._lasts(self.unreachable_until)):
            super().deliver(message)

    def _lasts(self, fault_ends_at: float) -> bool:
        return self.simulation.now < fault_ends_at and not self.simulation.is_ending

    def _schedule_request(self) -> None:
        self._later(REQUEST_INTERVAL * self.rng.uniform(0.5, 1.5), lambda: self._when_free(self._request))

    def _request(self) -> None:
        self._schedule_request()
        if self.is_leaving:
            self._send_to_leader(partial(_handle_leave, self.node_id))
        elif self.simulation.is_formed() and self.raft.must_ask_to_join(self.local_now()):
            server, cluster_id = Server(self.address, self.incarnation), self.simulation.safety.configuration.cluster_id
            self._send_to_leader(partial(_handle_join, self.node_id, server, cluster_id))

    def _send_to_leader(self, handle: Callable[[SimulatedNode], None]) -> None:
        simulation, rng = self.simulation, self.rng
        named = [node.raft.leader_id for node in simulation.permanent_nodes if node.is_up and node.raft.leader_id]
        if not named or self._lasts(self.unreachable_until):
            return
        leader = simulation.nodes[rng.choice(named)]

        def arrive() -> None:
            if leader.is_up and (self.node_id, leader.node_id) not in simulation.network.cut:
                leader.serve(lambda state: handle(leader))

        simulation.after(rng.choice((0.005, 0.005, 0.05, 0.5)) * rng.random(), arrive)


# The leader's side of the requests


def _handle_join(node_id: str, server: Server, cluster_id: str, leader: SimulatedNode) -> None:
    leader.simulation.trace("join", node_id, leader.node_id)
    with suppress(NotLeader, LeaderBusy):
        leader.state.call_locked(lambda raft, now: raft.request_join(node_id, server, cluster_id, now))
        leader.simulation.learner_checks.join_accepted(leader, node_id, server, cluster_id)


def _handle_leave(node_id: str, leader: SimulatedNode) -> None:
    leader.simulation.trace("leave", node_id, leader.node_id)
    with suppress(NotLeader):
        leader.state.call_locked(lambda raft, now: raft.request_leave(node_id, now))
        leader.simulation.learner_checks.leave_accepted(leader, node_id)


# Learners come and go


def _some_learners(simulation: Simulation, rng: random.Random) -> list[TemporaryNode]:
    """Usually one, and sometimes up to all."""
    learners = simulation.learners
    return rng.sample(learners, rng.choice((1, 1, rng.randint(1, len(learners))))) if learners else []


def _names(learners: list[TemporaryNode]) -> str:
    return " ".join(learner.node_id for learner in learners)


def _duration(simulation: Simulation, rng: random.Random) -> float:
    """Seconds: shorter or longer than the silence after which a learner is removed."""
    profile = simulation.profile
    return profile.removed_after * profile.settings.election_timeout * rng.uniform(0.3, 2.0)


@operation("start-learners", 5, feature="learners")
def start_learners(simulation: Simulation, rng: random.Random) -> str:
    """Start one, or as many as the run may have."""
    room = simulation.profile.learners - len(simulation.learners)
    learners = [simulation.add_learner() for _ in range(min(room, rng.choice((1, room, room))))]
    for learner in learners:
        learner.snapshot_delayed_until = simulation.now + rng.choice((0, 0, 0, 2)) * _duration(simulation, rng)
        simulation.after(rng.uniform(0.0, 0.5), partial(simulation.restart, learner))
    return _names(learners)


@operation("stop-learners", 1.5, feature="learners")
def stop_learners(simulation: Simulation, rng: random.Random) -> str:
    """They ask to leave, and end a while later whether or not they have been removed."""
    learners = _some_learners(simulation, rng)
    for learner in learners:
        learner.is_leaving = True
        simulation.after(rng.uniform(0.3, 1.5), learner.destroy)
    return _names(learners)


@operation("destroy-learners", 1, feature="learners")
def destroy_learners(simulation: Simulation, rng: random.Random) -> str:
    learners = _some_learners(simulation, rng)
    for learner in learners:
        learner.destroy()
    return _names(learners)


@operation("silence-learners", 3, feature="learners")
def silence_learners(simulation: Simulation, rng: random.Random) -> str:
    """They are paused or unreachable for a while, but their applications continue."""
    learners = _some_learners(simulation, rng)
    for learner in learners:
        if rng.random() < 0.3:
            learner.pause(_duration(simulation, rng))
        else:
            learner.unreachable_until = simulation.now + _duration(simulation, rng)
    return _names(learners)


@operation("move-learners", 1, feature="learners")
def move_learners(simulation: Simulation, rng: random.Random) -> str:
    """They restart, and state another address. The simulated network delivers by name, so the old one still works."""
    learners = _some_learners(simulation, rng)
    for learner in learners:
        learner.address = f"sim://{learner.node_id}:{rng.randrange(1000)}"
        learner.fail(power=False)
    return _names(learners)


@operation("replace-leader", 1, feature="learners")
def replace_leader(simulation: Simulation, rng: random.Random) -> str:
    """Cause an election, because the other faults of a run may cause none."""
    leader = simulation.leader()
    if leader is None or rng.random() < 0.5:
        return transfer(simulation, rng)
    leader.crash(power=False)
    return leader.node_id


# Requests that the leader must refuse


@operation("promote-learner", 1, feature="learners")
def promote_learner(simulation: Simulation, rng: random.Random) -> str:
    leader = simulation.leader()
    if leader is None or not leader.is_free or not leader.raft.configuration.temporary_learners:
        return ""
    configuration = leader.raft.configuration
    node_id = rng.choice(sorted(configuration.temporary_learners))
    target = configuration.with_server(node_id, configuration.temporary_learners[node_id], voter=rng.random() < 0.5)
    leader.change_members(target, leader.raft.configuration_index, partial(simulation.trace, "promote", node_id))
    return node_id


@operation("invalid-join", 1, feature="learners")
def invalid_join(simulation: Simulation, rng: random.Random) -> str:
    """A learner of another cluster asks to join, or one with the name of a permanent member."""
    leader = simulation.leader()
    if leader is None:
        return ""
    node_id, cluster_id = rng.choice((("foreign", "f" * 32), (leader.node_id, leader.raft.configuration.cluster_id)))

    def ask(state: object) -> None:
        with suppress(ConfigurationChangeRefused):
            _handle_join(node_id, Server("sim://elsewhere", "e" * 32), cluster_id, leader)

    leader.serve(ask)
    return node_id
