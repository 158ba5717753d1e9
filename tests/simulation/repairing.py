"""Damage of a simulated node's disk, and `raft repair`: what was lost is fetched again, and meanwhile the node
neither votes nor counts (raft/consensus/recovery.py)."""

import random
from typing import Final

from raftlog.exceptions.storage import LogDamaged
from raftlog.raft.log.repair import execute_plan, plan_repair
from tests.simulation.disk import Crashed
from tests.simulation.faults import may_lose_disk, operation
from tests.simulation.old_disks import is_unaware
lazy from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.simulation import Simulation

DIRECTORY: Final = "/node"  # simulated_node.DIRECTORY


@operation("damage-and-repair", 3, feature="repair")
def damage_and_repair(simulation: Simulation, rng: random.Random) -> str:
    """Flip a bit on any node's disk, if a majority stays whole. The node is repaired when it finds the damage."""
    node = rng.choice(simulation.nodes_in_order)
    if not simulation.is_member(node) or not may_lose_disk(simulation, node):
        return ""
    node.fail(power=True)
    where = node.disk.damage(rng)
    node.is_damaged = bool(where)
    return where and f"{node.node_id}: {where}"


def repair(node: SimulatedNode) -> bool:
    """Repair the disk. Returns whether that is possible. A repair that fails is tried again at the next start."""
    simulation = node.simulation
    node.disk.fail_syncs = False
    try:
        plan = plan_repair(node.disk, DIRECTORY)
        if plan.impossible or not plan.is_needed:
            return False
        aside = f"damaged-{simulation.counters['repairs']}"
        execute_plan(node.disk, plan, recovery_id=node.rng.getrandbits(60) + 1, aside=aside)
    except Crashed:
        node.disk.crash()
        simulation.count("repairs cut off")
        return True
    except (OSError, LogDamaged) as error:
        simulation.trace("repair", node.node_id, error)
        return not isinstance(error, LogDamaged)
    simulation.count("repairs")
    simulation.trace("repair", node.node_id, f"cut from {plan.cut_from}, promised {plan.promised_index}")
    simulation.safety.repaired(node.node_id)
    node.is_repaired = True
    return True


def finish(node: SimulatedNode) -> None:
    """Called after every step. Notes when a repaired node has everything again."""
    if not node.is_repaired or is_unaware(node) or node.raft.saved_hard_state.recovery_id:
        return
    node.is_damaged = node.is_repaired = False
    node.simulation.count("repaired nodes that vote again")
