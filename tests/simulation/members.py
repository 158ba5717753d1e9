"""Changes of membership in a simulated cluster: operators add, remove, replace, promote and move servers.

An operator reads the configuration of a node, changes it, and asks the leader for the new one a while later. If another
change was first, the leader refuses. Operators never ask for a configuration whose voters have lost a majority of their
disks. A removed host leaves once it learns of its removal. If it comes back, its disk is empty, or still the old one.
"""

import random
from collections.abc import Callable
from typing import Final

from raftlog.raft.consensus.configuration import Configuration, Server
from tests.simulation.faults import operation
lazy from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.simulation import Simulation

MAX_MEMBERS: Final = 7
MAX_HOSTS: Final = 12  # in a run, with those that have left

# Makes a new configuration out of an old one. Raises KeyError if a server is not in it.
Make = Callable[[Configuration], Configuration]


class Operator:
    """An operator who requests one change, and retries a few times after a refusal."""

    def __init__(self, simulation: Simulation, rng: random.Random, make: Make) -> None:
        self.simulation = simulation
        self.rng = rng
        self.make = make
        self.attempts_left = 6
        self._later((0.02, 0.1, 0.5), self._read_configuration)

    def _later(self, delays: tuple[float, ...], action: Callable[[], None]) -> None:
        self.simulation.after(self.rng.choice(delays) * self.rng.uniform(0.5, 1.5), action)

    def _read_configuration(self) -> None:
        """Read a node's configuration. A while later, ask the leader to change that."""
        simulation, rng = self.simulation, self.rng
        self.attempts_left -= 1
        if simulation.is_ending or self.attempts_left < 0:
            return
        seen = rng.choice(simulation.nodes_in_order) if rng.random() < 0.2 else simulation.leader()
        if seen is None or not seen.is_up or not seen.raft.configuration_index:
            self._later((0.1, 0.3), self._read_configuration)
            return
        based_on = seen.raft.configuration_index
        try:
            target = self.make(seen.raft.configuration)
        except KeyError:
            return
        if rng.choice((3, 3, 3, 2, 1)) <= len(target.voters) <= MAX_MEMBERS:
            self._later((0.0, 0.0, 0.05, 0.3), lambda: self._request(target, based_on))

    def _request(self, target: Configuration, based_on: int) -> None:
        simulation, rng = self.simulation, self.rng
        node = rng.choice(simulation.nodes_in_order) if rng.random() < 0.1 else simulation.leader()
        if node is None or not node.is_up or simulation.is_ending:
            self._later((0.1, 0.3), self._read_configuration)
            return

        def done(refusal: str) -> None:
            simulation.count("changes refused" if refusal else "changes begun")
            wanted = f"{','.join(target.voters)} + {','.join(target.learners)}"
            simulation.trace("change", node.node_id, wanted, refusal or "begun")
            if refusal:
                self._later((0.05, 0.2, 0.5), self._read_configuration)

        node.change_members(target, based_on, done)


# Hosts


def _spare(simulation: Simulation, rng: random.Random) -> SimulatedNode | None:
    """A running host, perhaps a new one, that no possible configuration has."""
    known = {node_id for configuration in simulation.safety.possible() for node_id in configuration.servers}
    spares = [node for node in simulation.permanent_nodes if node.node_id not in known]
    if not spares or (len(simulation.permanent_nodes) < MAX_HOSTS and rng.random() < 0.3):
        if len(simulation.permanent_nodes) >= MAX_HOSTS:
            return None
        node = simulation.add_node()
        simulation.restart(node)
        return node
    node = rng.choice(spares)
    if node.is_out or node.is_wiped or rng.random() < 0.7:
        if node.lives:
            node.fail(power=True)
            node.wipe()
        node.is_wiped, node.joins = False, True
        simulation.restart(node)
    return node


def _server(node: SimulatedNode) -> Server:
    """The node as a configuration names it. Raises KeyError if it has not started yet."""
    if not node.incarnation:
        raise KeyError(node.node_id)
    return Server(f"sim://{node.node_id}", node.incarnation)


def _member(simulation: Simulation, rng: random.Random) -> SimulatedNode:
    """A member for removal. Often it is the leader, or a node with a lost disk."""
    leader = simulation.leader()
    if leader is not None and rng.random() < 0.35:
        return leader
    members = [simulation.nodes[node_id] for node_id in simulation.safety.configuration.servers]
    lost = [node for node in members if not simulation.is_member(node)]
    return rng.choice(lost if lost and rng.random() < 0.7 else members)


# The changes


@operation("add-servers", 3, feature="members")
def add_servers(simulation: Simulation, rng: random.Random) -> str:
    """Add one or two servers as learners. They become voters later, or stay learners."""
    if not simulation.is_formed():
        return ""
    nodes = [node for _ in range(rng.choice((1, 1, 2))) if (node := _spare(simulation, rng)) is not None]
    votes = rng.random() < 0.8

    def make(configuration: Configuration) -> Configuration:
        for node in nodes:
            configuration = configuration.with_server(node.node_id, _server(node), voter=votes)
        return configuration

    Operator(simulation, rng, make)
    return ", ".join(node.node_id for node in nodes)


@operation("remove-servers", 3, feature="members")
def remove_servers(simulation: Simulation, rng: random.Random) -> str:
    if not simulation.is_formed():
        return ""
    names = {_member(simulation, rng).node_id for _ in range(rng.choice((1, 1, 2)))}

    def make(configuration: Configuration) -> Configuration:
        for name in sorted(names):
            configuration = configuration.without(name)
        return configuration

    Operator(simulation, rng, make)
    return ", ".join(sorted(names))


@operation("replace-server", 3, feature="members")
def replace_server(simulation: Simulation, rng: random.Random) -> str:
    """One goes and another comes, in one step."""
    node = _spare(simulation, rng) if simulation.is_formed() else None
    if node is None:
        return ""
    name = _member(simulation, rng).node_id
    Operator(simulation, rng, lambda each: each.without(name).with_server(node.node_id, _server(node), voter=True))
    return f"{name} by {node.node_id}"


@operation("change-role", 2, feature="members")
def change_role(simulation: Simulation, rng: random.Random) -> str:
    """A learner is to vote, or a voter is not to."""
    if not simulation.is_formed():
        return ""
    name = _member(simulation, rng).node_id

    def make(configuration: Configuration) -> Configuration:
        return configuration.with_server(name, configuration.servers[name], voter=name in configuration.learners)

    Operator(simulation, rng, make)
    return name


@operation("change-address", 1, feature="members")
def change_address(simulation: Simulation, rng: random.Random) -> str:
    if not simulation.is_formed():
        return ""
    name = _member(simulation, rng).node_id
    address = f"sim://{name}:{rng.randrange(1000)}"

    def make(configuration: Configuration) -> Configuration:
        server = Server(address, configuration.servers[name].incarnation)
        return configuration.with_server(name, server, voter=configuration.is_voter(name))

    Operator(simulation, rng, make)
    return address


@operation("abandon-change", 1, feature="members")
def abandon_change(simulation: Simulation, rng: random.Random) -> str:
    leader = simulation.leader()
    if leader is None or not leader.raft.configuration.goal_voters:
        return ""
    leader.abandon_change(lambda refusal: simulation.trace("abandon", leader.node_id, refusal or "begun"))
    return leader.node_id
