"""Faults for clusters with leases. Most try to let writes continue while a host that still has its lease misses them.

simulation.py imports this file, so that @operation adds each function to the faults that a schedule draws.
"""

import random

from raftlog.raft.consensus.messages import TimeoutNow
from raftlog.raft.consensus.read_leases import holds_lease
from tests.simulation.disk import UNLIMITED
from tests.simulation.faults import _some_node, _successor, operation
from tests.simulation.profile import RIGHT_CLOCK_SKEW
lazy from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.simulation import Simulation


def _cut_off(simulation: Simulation, node: SimulatedNode, seconds: float) -> None:
    """Cut a node off from its peers for a time, but not from its clients."""
    simulation.network.partition([[node.node_id], node.peers])
    simulation.after(seconds, simulation.network.heal)


def _cut_between(simulation: Simulation, side: list[str], others: list[str]) -> None:
    """Cut two groups apart, and let the second one notice."""
    simulation.network.partition([side, others])
    for other in others:
        for name in side:
            simulation.nodes[other].connection_lost(name)


def _some_holder(simulation: Simulation, rng: random.Random) -> SimulatedNode | None:
    """A follower that has a lease, if any does."""
    followers = [node for node in simulation.nodes_in_order if node.is_up and node.raft.leadership is None]
    holders = [node for node in followers if holds_lease(node.raft, node.local_now())]
    return rng.choice(holders) if holders else None


# The leader


@operation("cut-off-leader", 1, feature="leases")
def cut_off_leader(simulation: Simulation, rng: random.Random) -> str:
    """Cut the leader off. Most of its followers notice the lost connections at once, and some later."""
    leader = simulation.leader()
    if leader is None:
        return ""
    _cut_off(simulation, leader, rng.uniform(0.3, 1.0))
    for peer in leader.peers:
        if rng.random() < 0.8:
            simulation.nodes[peer].connection_lost(leader.node_id)
    return leader.node_id


@operation("hand-over-cut-off", 1, feature="leases")
def hand_over_cut_off(simulation: Simulation, rng: random.Random) -> str:
    """The leader hands over, and is cut off before it knows the result."""
    leader = simulation.leader()
    if leader is None:
        return ""
    to = _successor(leader, rng)
    leader.transfer_leadership(to)
    simulation.after(rng.uniform(0.001, 0.05), lambda: _cut_off(simulation, leader, rng.uniform(0.3, 1.0)))
    return f"{leader.node_id} to {to}"


@operation("followers-restart", 1, feature="leases")
def followers_restart(simulation: Simulation, rng: random.Random) -> str:
    """The leader is cut off, and all other nodes restart at the same time."""
    leader = simulation.leader()
    if leader is None:
        return ""
    _cut_off(simulation, leader, rng.uniform(0.3, 1.0))
    for peer in leader.peers:
        node = simulation.nodes[peer]
        if node.is_up:
            node.crash(power=False)
            simulation.after(rng.uniform(0.0, 0.05), lambda node=node: simulation.restart(node))  # type: ignore[misc]
    return leader.node_id


@operation("cut-off-leader-gradually", 2, feature="leases")
def cut_off_leader_gradually(simulation: Simulation, rng: random.Random) -> str:
    """A minority loses the leader first, so its promises have ended when the others lose it too."""
    leader = simulation.leader()
    if leader is None:
        return ""
    first = rng.sample(leader.peers, len(leader.peers) // 2)
    simulation.network.partition([[leader.node_id], first])
    simulation.after(0.6, lambda: _cut_between(simulation, [leader.node_id], leader.peers))
    simulation.after(rng.uniform(1.0, 1.5), simulation.network.heal)
    return f"{leader.node_id}, first from {' '.join(first)}"


@operation("cut-off-leader-with-holder", 2, feature="leases")
def cut_off_leader_with_holder(simulation: Simulation, rng: random.Random) -> str:
    leader, holder = simulation.leader(), _some_holder(simulation, rng)
    if leader is None or holder is None or simulation.network.cut:  # with further cuts, no side has a majority
        return ""
    others = [peer for peer in leader.peers if peer != holder.node_id]
    _cut_between(simulation, [leader.node_id, holder.node_id], others)
    simulation.after(rng.uniform(0.8, 1.2), simulation.network.heal)
    return f"{leader.node_id} and {holder.node_id}"


@operation("hand-over-past-holder", 2, feature="leases")
def hand_over_past_holder(simulation: Simulation, rng: random.Random) -> str:
    """The leader hands over while a holder cannot hear that its lease must end."""
    leader, holder = simulation.leader(), _some_holder(simulation, rng)
    if leader is None or holder is None:
        return ""
    _cut_off(simulation, holder, rng.uniform(0.5, 1.0))
    to = _successor(leader, rng)
    leader.transfer_leadership(to)
    return f"{leader.node_id} to {to}, without {holder.node_id}"


@operation("hand-over-too-late", 2, feature="leases")
def hand_over_too_late(simulation: Simulation, rng: random.Random) -> str:
    """TimeoutNow arrives after the leader has abandoned the transfer. By then the leader is cut off."""
    leader, delayed = simulation.leader(), simulation.network.delayed_types
    if leader is None:
        return ""
    timeout, to = leader.raft.settings.election_timeout, _successor(leader, rng)
    delayed[TimeoutNow] = timeout
    leader.transfer_leadership(to)
    simulation.after(timeout, delayed.clear)
    simulation.after(0.95 * timeout, lambda: _cut_off(simulation, leader, rng.uniform(0.4, 0.8)))
    return f"{leader.node_id} to {to}"


# Holders


@operation("stop-reading", 2, feature="leases")
def stop_reading(simulation: Simulation, rng: random.Random) -> str:
    node, seconds = _some_node(simulation, rng), rng.choice((0.02, 0.2, 1.0))
    node.leases.stop_reading(seconds)
    return f"{node.node_id} for {seconds} s"


@operation("isolate-reader", 2, feature="leases")
def isolate_reader(simulation: Simulation, rng: random.Random) -> str:
    """A holder is cut off, or its node is paused while its applications continue."""
    if (holder := _some_holder(simulation, rng)) is None:
        return ""
    if rng.random() < 0.5:
        holder.pause(rng.uniform(0.1, 1.0))
    else:
        _cut_off(simulation, holder, rng.uniform(0.1, 1.0))
    return holder.node_id


@operation("stuck-holder", 2, feature="leases")
def stuck_holder(simulation: Simulation, rng: random.Random) -> str:
    """A holder answers heartbeats, but stores nothing. Only one does so at a time."""
    holder = _some_holder(simulation, rng)
    if holder is None or not all(node.disk.free_bytes for node in simulation.nodes_in_order):
        return ""
    disk = holder.disk
    disk.free_bytes = 0
    simulation.after(rng.choice((0.2, 1.0, 3.0)), lambda: setattr(disk, "free_bytes", UNLIMITED))
    return holder.node_id


@operation("restart-holder", 3, feature="leases")
def restart_holder(simulation: Simulation, rng: random.Random) -> str:
    """A holder's node or machine restarts before its lease has ended, and gets its last grant again."""
    if (holder := _some_holder(simulation, rng)) is None:
        return ""
    grant, power = holder.leases.last_grant, rng.random() < 0.4
    holder.crash(power=power)
    simulation.after(0.01, lambda: simulation.restart(holder))
    simulation.after(0.03, lambda: holder.deliver(grant) if grant else None)
    if power:
        simulation.after(0.02, lambda: _cut_off(simulation, holder, rng.uniform(0.6, 1.0)))
    return f"{holder.node_id}{', with its machine' * power}"


@operation("late-grant", 2, feature="leases")
def late_grant(simulation: Simulation, rng: random.Random) -> str:
    """A holder is cut off. A grant that was on its way arrives shortly before that lease ends for the leader."""
    holder = _some_holder(simulation, rng)
    if holder is None or (grant := holder.leases.last_grant) is None:
        return ""
    _cut_off(simulation, holder, rng.uniform(0.8, 1.2))
    simulation.after(rng.uniform(0.2, 0.4), lambda: holder.deliver(grant))
    return holder.node_id


@operation("grant-after-release", 2, feature="leases")
def grant_after_release(simulation: Simulation, rng: random.Random) -> str:
    """A holder releases its lease and is cut off. When its host reads again, an earlier grant arrives."""
    holder = _some_holder(simulation, rng)
    if holder is None or (grant := holder.leases.last_grant) is None:
        return ""

    def read_again() -> None:
        _cut_off(simulation, holder, rng.uniform(0.3, 0.6))
        if holder.is_up:
            holder.read(0.1, lambda index, reason: None, accepts_lease=True)
            holder.deliver(grant)

    holder.leases.stop_reading(0.15)
    simulation.after(0.15, read_again)
    return holder.node_id


# Clocks


@operation("clock-drift", 1, feature="leases")
def clock_drift(simulation: Simulation, rng: random.Random) -> str:
    """A clock runs as slowly or as fast as leases allow."""
    node, rate = _some_node(simulation, rng), 1 + rng.choice((-RIGHT_CLOCK_SKEW, RIGHT_CLOCK_SKEW))
    node.clock.change(simulation.now, rate=rate)
    return f"{node.node_id} runs at {rate:.2f}"


@operation("clock-stops", 6, feature="wrong-clocks")
def clock_stops(simulation: Simulation, rng: random.Random) -> str:
    """A node is cut off while its clock almost stands still, so its lease lasts far too long."""
    node, seconds = _some_node(simulation, rng), rng.uniform(1.0, 2.0)

    def end() -> None:
        node.clock.change(simulation.now, rate=1.0)
        for peer in node.peers:  # this also sets its timers for the new rate
            node.connection_lost(peer)

    node.clock.change(simulation.now, rate=0.05)
    _cut_off(simulation, node, seconds)
    simulation.after(seconds, end)
    return f"{node.node_id} for {seconds:.2f} s"
