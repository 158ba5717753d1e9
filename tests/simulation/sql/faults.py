"""Faults for the workload on SQLite, which aim at applications and at the holder of the cluster's write lock.

simulation.py imports this file, so that @operation adds each function to the faults that a schedule draws.
"""

import random
from typing import Any

from tests.simulation import lease_faults
from tests.simulation.faults import operation, transfer
lazy from tests.simulation.simulation import Simulation


def _some_client(simulation: Simulation, rng: random.Random) -> Any:
    """One that holds the cluster's write lock, if any does."""
    clients: list[Any] = simulation.clients
    return rng.choice([each for each in clients if each.process.write_locks.is_holding] or clients)


def _duration(rng: random.Random) -> float:
    """Seconds: shorter and longer than the lease of a lock."""
    return rng.choice((0.5, 2.0, 4.0, 4.0)) * rng.uniform(0.8, 1.3)


@operation("stop-application", 3, feature="applications")
def stop_application(simulation: Simulation, rng: random.Random) -> str:
    client, seconds = _some_client(simulation, rng), _duration(rng)
    client.process.stop(seconds)
    return f"{client.label} for {seconds:.2f} s"


@operation("cut-off-holder", 1, feature="applications")
def cut_off_holder(simulation: Simulation, rng: random.Random) -> str:
    node = _some_client(simulation, rng).node
    lease_faults._cut_off(simulation, node, _duration(rng))
    return str(node.node_id)


@operation("stall-holder", 1, feature="applications")
def stall_holder(simulation: Simulation, rng: random.Random) -> str:
    """The messages of the holder's node arrive late, perhaps after its lock has lapsed."""
    node = _some_client(simulation, rng).node
    links = [(node.node_id, peer) for peer in node.peers]
    simulation.network.stall(links)
    simulation.after(_duration(rng), lambda: simulation.network.resume(links))
    return str(node.node_id)


@operation("depose-leader", 3, feature="applications")
def depose_leader(simulation: Simulation, rng: random.Random) -> str:
    """The leader is replaced without knowing it, so it still grants locks and hands out keys on its own host."""
    leader = simulation.leader()
    if leader is None:
        return ""
    lease_faults._cut_off(simulation, leader, rng.uniform(0.5, 1.5))
    for peer in leader.peers:
        simulation.nodes[peer].connection_lost(leader.node_id)
    clients: list[Any] = simulation.clients
    for client in clients:
        if client.node is leader:  # otherwise, they would all be waiting for it by the time it has a successor
            client.process.stop(rng.uniform(0.15, 0.45))
    return leader.node_id


operation("change-leader", 2, feature="applications")(transfer)
