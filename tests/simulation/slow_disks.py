"""Slows the disks of all voters, or of a majority, and checks progress while that lasts (rule: adaptive timeouts)."""

import random
from typing import Final

from raftlog.raft.consensus.entries import OPEN_SESSION, client_payload
from raftlog.raft.consensus.quorum import majority_of
from raftlog.raft.server.ports import APPLIED, Outcome
from tests.simulation.safety import Violation
lazy from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.simulation import Simulation

MAX_SYNC: Final = 2.0  # seconds
WRITES: Final = 4
# A new segment or a compaction takes several syncs, and a simulated node may need both for each entry that it lacks.
SYNCS_PER_WRITE: Final = 25
SYNCS_PER_FAILOVER: Final = 15
MARGIN: Final = 3.0  # seconds
# For a transfer to a faster disk, the priorities of the run, and one election that is repeated.
MAX_NEW_TERMS: Final = 3


def run_with_slow_disks(simulation: Simulation) -> None:
    """The cluster must have settled. Raises Violation."""
    simulation.network.heal()  # an earlier fault may have scheduled a cut, which would drop a proposal silently
    rng = simulation.rng("slow disks")
    configuration = simulation.safety.configuration
    voters = [simulation.nodes[node_id] for node_id in configuration.voters]
    seconds = rng.choice((0.8, MAX_SYNC, rng.uniform(0.2, MAX_SYNC)))
    slow = rng.sample(voters, rng.choice((len(voters), majority_of(len(voters)))))
    for node in slow:
        node.disk.latency = seconds
    members = [node for node in voters if simulation.is_member(node)]
    for node in members:
        node.forget_delays()
    simulation.count("runs with slow disks")
    simulation.trace("slow disks", seconds, *(node.node_id for node in slow))

    term = max(node.raft.current_term for node in members)
    for _ in range(WRITES):
        _write(simulation, rng.choice(members), rng, MARGIN + SYNCS_PER_WRITE * seconds)
    new_terms = max(node.raft.current_term for node in members) - term
    simulation.counters["new terms with slow disks"] += new_terms
    if new_terms > MAX_NEW_TERMS:
        raise Violation("slow disks keep their leader", f"{new_terms} terms for {WRITES} writes")

    leader = simulation.leader()
    if leader is not None and simulation.tolerates(configuration, without=leader) and rng.random() < 0.5:
        members.remove(leader)
        simulation.network.cut |= {(leader.node_id, peer) for peer in leader.peers}
        leader.crash(power=rng.random() < 0.5)
        simulation.count("failovers with slow disks")
        _write(simulation, rng.choice(members), rng, MARGIN + (SYNCS_PER_FAILOVER + SYNCS_PER_WRITE) * seconds)


def _write(simulation: Simulation, node: SimulatedNode, rng: random.Random, timeout: float) -> None:
    outcomes: list[Outcome] = []
    simulation.run_until(lambda: node.is_up, timeout)
    lives = node.lives
    node.propose(client_payload(OPEN_SESSION, rng.randbytes(16), 0, 0, b""), timeout, outcomes.extend)
    simulation.run_until(lambda: outcomes or node.lives != lives, timeout)
    if node.lives != lives:  # an earlier fault had scheduled a crash
        _write(simulation, node, rng, timeout)
    elif not outcomes or outcomes[0].status != APPLIED:
        raise Violation("progress with slow disks", f"a write through {node.node_id} took over {timeout:.1f} s")
