"""Simulated disks that are as they were before, and say nothing of it (raft/consensus/recovery.py).

A machine is set back to an earlier snapshot of itself, or its disk loses data that it had called synced. Log, hard
state and database then come from an earlier moment. The node learns that from its leader only, or catches up in a newer
term. Until then it takes part in no election here. An election before the first heartbeat would be a second failure at
the same time.
"""

import random
from typing import Any

from raftlog.raft.consensus.messages import RequestVote, TimeoutNow
from tests.simulation.faults import _some_node, may_lose_disk, operation
lazy from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.simulation import Simulation


class Past:
    """An earlier copy of a node's disk, and the data that the node lost when it went back to that copy."""

    def __init__(self) -> None:
        # Files, and the database.
        self.copy: tuple[dict[str, bytes], Any] | None = None
        # The lost term, with term and index of the lost last entry. None if the node has lost nothing, or knows of it.
        self.forgot: tuple[int, int, int] | None = None


@operation("older-disk", 4, feature="old-disks")
def older_disk(simulation: Simulation, rng: random.Random) -> str:
    """Take a snapshot of the machine. If there is one, set the machine back to it."""
    node = _some_node(simulation, rng)
    if node.past.copy is None:
        return f"{node.node_id} is copied" if _take_copy(node) else ""
    return _put_back(simulation, node)


@operation("sync-lied", 2, feature="old-disks")
def sync_lied(simulation: Simulation, rng: random.Random) -> str:
    """From now on the disk keeps nothing, although it confirms each sync. A while later, power is lost."""
    node = _some_node(simulation, rng)
    if not _take_copy(node):
        return ""
    simulation.after(rng.uniform(0.05, 1.0), lambda: _put_back(simulation, node))
    return f"the disk of {node.node_id} syncs nothing"


def _take_copy(node: SimulatedNode) -> bool:
    if not node.is_up or not node.raft.configuration.cluster_id or node.raft.recovery_id or node.is_damaged:
        return False
    machine: Any = node.machine
    node.past.copy = node.disk.durable_files(), machine.durable_copy()
    return True


def _put_back(simulation: Simulation, node: SimulatedNode) -> str:
    copy = node.past.copy
    if copy is None or not node.is_up or node.is_damaged or not may_lose_disk(simulation, node):
        return ""
    raft = node.raft
    had = raft.current_term, raft.log.last_term, raft.log.last_index
    node.crash(power=True)
    files, database = copy
    node.disk.become(files)
    machine: Any = node.machine
    machine.install(*database)
    node.past = Past()
    node.past.forgot = had
    node.is_damaged = node.is_repaired = True  # until repairing.finish() finds that the node has everything again
    simulation.safety.repaired(node.node_id)
    simulation.count("disks set back")
    return f"{node.node_id} had {had[1]}:{had[2]}, its database has {machine.last_applied}"


def is_unaware(node: SimulatedNode) -> bool:
    """Whether the node has forgotten something and nobody has noticed.

    repairing.finish() asks after every step, since this also forgets the loss as soon as it is noticed or made good.
    """
    if node.past.forgot is None:
        return False
    term, *last_entry = node.past.forgot
    raft = node.raft
    has_caught_up = [raft.log.last_term, raft.log.last_index] >= last_entry and raft.current_term > term
    if raft.saved_hard_state.recovery_id or has_caught_up:
        node.past.forgot = None
    return node.past.forgot is not None


def is_kept_from(simulation: Simulation, message: object) -> bool:
    """Whether this message of an election does not arrive."""
    if not isinstance(message, RequestVote | TimeoutNow):
        return False
    if (
        isinstance(message, RequestVote)
        and message.pre_vote
        and not simulation.is_member(simulation.nodes[message.sender])
    ):
        return False  # no leader writes to a removed server, which must ask to learn of its removal
    return any(simulation.nodes[each].past.forgot is not None for each in (message.sender, message.recipient))
