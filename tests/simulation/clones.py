"""A machine that was copied, and runs twice: two processes with the name, the log and the promises of one node.

Peers listen only to the process that answers at the member's address (membership/peer_addresses.py). The mutation
`copy-heard` has them listen to the copy, too, until the member has connected again. Committed entries are lost then.
"""

import random
from functools import partial
from typing import Any, Final

from tests.simulation.faults import _some_node, operation
lazy from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.simulation import Simulation

MEMBER_IS_BACK: Final = 0.05  # seconds: twice the first pause of a peer thread before it connects again


def hears_copies() -> bool:
    """Whether a peer listens to any process with the member's name and log. The mutation `copy-heard` says yes."""
    return False


@operation("clone", feature="clones")
def clone(simulation: Simulation, rng: random.Random) -> str:
    """The machine of a member is copied, and the copy runs for a while."""
    node = _some_node(simulation, rng)
    if not (node.is_up and simulation.is_formed() and simulation.is_member(node)):
        return ""
    if node.is_damaged or node.raft.recovery_id or node.database_lost_at:
        return ""
    world = World(simulation, node, rng)
    simulation.after(rng.choice((0.1, 1.0, 3.0)), world.end)
    return f"{node.node_id} runs twice"


class World:
    """The simulation as the copy sees it. No invariants are checked for the copy, and it has its own connections."""

    def __init__(self, simulation: Simulation, member: SimulatedNode, rng: random.Random) -> None:
        self._simulation = simulation
        self._member = member
        self._rng = rng
        self.network = self
        self.safety = self.lease_checks = self.learner_checks = Unchecked()
        # Peer -> the time until which it listens to the copy.
        self._heard_until: dict[str, float] = {}
        machine: Any = member.machine
        files, database = member.disk.durable_files(), machine.durable_copy()
        self._copy = simulation.node_class(self, member.node_id, rng)  # type: ignore[arg-type]
        self._copy.disk.become(files)
        copied_machine: Any = self._copy.machine
        copied_machine.install(*database)
        self._copy.start()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._simulation, name)

    def end(self) -> None:
        if self._copy.is_up:
            self._copy.crash(power=False)

    def node_ended(self, node: SimulatedNode, power: bool) -> None:
        """Does nothing, because nobody starts the copy again."""

    def send(self, message: Any, wait: float = 0.0) -> None:
        self._simulation.after(wait + self._rng.uniform(0.0005, 0.005), partial(self._deliver, message))

    def _deliver(self, message: Any) -> None:
        peer = self._simulation.nodes[message.recipient]
        if not self._hears(peer):
            return
        self._simulation.count("messages of copied machines")
        self._simulation.trace("copy", type(message).__name__, message.sender, message.recipient, message.term)
        peer.hear(message, self._answer)

    def _hears(self, peer: SimulatedNode) -> bool:
        """Whether the peer listens to the copy. It never does if it cannot reach the member: two failures at once."""
        member, now = self._member, self._simulation.now
        is_reached = member.is_up and not member.is_blocked and peer.is_up
        if not hears_copies() or not is_reached or (member.node_id, peer.node_id) in self._simulation.network.cut:
            return False
        if peer.node_id not in self._heard_until:
            self._heard_until[peer.node_id] = now + self._rng.uniform(0, MEMBER_IS_BACK)
            member.connection_lost(peer.node_id)
            peer.connection_lost(member.node_id)
        return now < self._heard_until[peer.node_id]

    def _answer(self, message: Any) -> None:
        self._simulation.after(self._rng.uniform(0.0005, 0.005), partial(self._copy.deliver, message))


class Unchecked:
    """Stands for Safety, LeaseChecks and LearnerChecks, and checks nothing."""

    def __getattr__(self, name: str) -> Any:
        return lambda *arguments: None
