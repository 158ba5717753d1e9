"""Causes one long fault in a healthy cluster, and checks how soon writes resume (rule: adaptive timeouts)."""

import random
from collections.abc import Callable
from typing import Final

from raftlog.raft.consensus.entries import OPEN_SESSION, client_payload
from raftlog.raft.consensus.extension import HALF_LIFE, HALVINGS
from raftlog.raft.consensus.quorum import majority_of
from raftlog.raft.server.ports import APPLIED, Outcome
from tests.simulation.safety import Violation
lazy from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.simulation import Simulation

ELECTION_TIMEOUTS: Final = 6  # within which a write must succeed: 3 s by default
DURATIONS: Final = (5.0, 10.0, 20.0)  # seconds
WRITE_INTERVAL: Final = 0.4  # seconds
EARLIER_FAULTS_END: Final = 4.0  # seconds


class Outage:
    """One fault in a cluster that has settled. Each method is a kind of fault, and returns when that has ended."""

    def __init__(self, simulation: Simulation, leader: SimulatedNode, rng: random.Random) -> None:
        self.simulation = simulation
        self.leader = leader
        self.rng = rng
        self.seconds = rng.choice(DURATIONS)
        voters = [simulation.nodes[node_id] for node_id in simulation.safety.configuration.voters]
        self.voters = [node for node in voters if simulation.is_member(node)]
        self.majority = rng.sample(self.voters, rng.randint(majority_of(len(voters)), len(self.voters)))
        self.healthy = list(self.voters)  # the nodes that get the writes

    def stall_disks(self) -> None:
        self._stall(self.majority)

    def freeze_hosts(self) -> None:
        for node in self.majority:
            node.pause(self.seconds)
        self._write_for(self.seconds)

    def fail_over_after_stall(self) -> None:
        self._stall(self.voters)
        self._write_for(3.0)
        self._silence_leader()

    def fail_over_during_stall(self) -> None:
        self.simulation.after(self.rng.uniform(0.0, self.seconds), self._silence_leader)
        self._stall(self.voters)

    def fail_over_after_freeze(self) -> None:
        self.freeze_hosts()
        self._write_for(3.0)
        self._silence_leader()

    def transfer_to_stalled_disk(self) -> None:
        target = self.rng.choice([node for node in self.voters if node is not self.leader])
        self.healthy.remove(target)
        self._begin_stall([target], 2 * self.seconds)
        self._write_for(self.seconds)
        leader = self.simulation.leader()
        if leader is not None:
            leader.transfer_leadership(target.node_id)

    def _stall(self, nodes: list[SimulatedNode]) -> None:
        self._begin_stall(nodes, self.seconds)
        self._write_for(self.seconds)

    def _begin_stall(self, nodes: list[SimulatedNode], seconds: float) -> None:
        ends_at = self.simulation.now + seconds
        for node in nodes:
            node.disk.stalled_for = lambda: max(ends_at - self.simulation.now, 0.0)

    def _silence_leader(self) -> None:
        leader = self.simulation.leader() or self.leader
        self.healthy.remove(leader)
        self.simulation.network.partition([[leader.node_id], leader.peers])

    def _write_for(self, seconds: float, outcomes: list[Outcome] | None = None) -> None:
        """Propose a write at intervals, for this long or until one is applied and added to `outcomes`."""
        simulation, ends_at = self.simulation, self.simulation.now + seconds
        done: Callable[[list[Outcome]], None] = (lambda _: None) if outcomes is None else outcomes.extend
        while simulation.now < ends_at and not _has_applied(outcomes):
            node = self.rng.choice(self.healthy)
            if node.is_up:
                node.propose(client_payload(OPEN_SESSION, self.rng.randbytes(16), 0, 0, b""), 1.0, done)
            simulation.run_until(lambda: _has_applied(outcomes), min(WRITE_INTERVAL, ends_at - simulation.now))

    def time_until_a_write(self) -> float:
        began_at = self.simulation.now
        self._write_for(HALVINGS * HALF_LIFE, outcomes=[])
        return self.simulation.now - began_at


FAULTS: Final = (
    Outage.stall_disks,
    Outage.freeze_hosts,
    Outage.fail_over_after_stall,
    Outage.fail_over_during_stall,
    Outage.fail_over_after_freeze,
    Outage.transfer_to_stalled_disk,
)


def check_recovery_time(simulation: Simulation) -> None:
    """The cluster must have settled. Raises Violation."""
    # An earlier fault may have scheduled a cut, or the end of one, which would also end a part of this outage.
    simulation.run_for(EARLIER_FAULTS_END)
    simulation.network.heal()
    leader = simulation.leader()
    if leader is None or not simulation.tolerates(simulation.safety.configuration, without=leader):
        return
    rng = simulation.rng("recovery time")
    outage, fault = Outage(simulation, leader, rng), rng.choice(FAULTS)
    for node in outage.voters:
        node.forget_delays()
    lives = [node.lives for node in outage.voters]
    simulation.trace("outage", fault.__name__, outage.seconds)
    fault(outage)
    seconds = outage.time_until_a_write()
    if lives != [node.lives for node in outage.voters]:
        return  # an earlier fault had scheduled a crash
    simulation.count("recoveries timed")
    limit = ELECTION_TIMEOUTS * max(node.settings.election_timeout for node in outage.voters)
    if seconds > limit:
        raise Violation("timely recovery", f"writes resumed {seconds:.1f} s after {fault.__name__}, not {limit:g} s")


def _has_applied(outcomes: list[Outcome] | None) -> bool:
    return any(outcome.status == APPLIED for outcome in outcomes or ())
