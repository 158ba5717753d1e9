"""Faults of the clocks of simulated nodes, and the check that log time follows the clocks of a majority.

A wall clock may be wrong by minutes, hours or years, even on the leader. A suspended machine stops its clocks too, and
later continues where it was.
"""

import random
from typing import Final

from raftlog.raft.consensus.quorum import majority_value
from tests.simulation.faults import _some_node, operation
from tests.simulation.safety import Violation
lazy from raftlog.raft.consensus.raft import Raft
lazy from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.simulation import Simulation

EPOCH: Final = 1_700_000_000  # the time at which every run begins, in seconds

TOLERANCE: Final = 60.0
MINUTE, HOUR, YEAR = 60.0, 3_600.0, 31_557_600.0


class WallClock:
    """The wall clock of one node. All values are seconds."""

    def __init__(self) -> None:
        self.error = 0.0  # the clock is ahead of the true time by this
        self.greatest_error = 0.0  # of the whole run

    def set_wrong(self, error: float) -> None:
        self.error = error
        self.greatest_error = max(self.greatest_error, error)

    def microseconds(self, now: float) -> int:
        return int((EPOCH + now + self.error) * 1_000_000)


def check_log_time(simulation: Simulation, raft: Raft, log_time: int) -> None:
    """13. The time of the log never moves further than a majority's clocks have confirmed."""
    errors = {node.node_id: node.wall_clock.greatest_error for node in simulation.nodes_in_order}
    simulation.log_time_error = max(simulation.log_time_error, majority_value(raft.configuration, errors, 0.0))
    times = [*simulation.log_times, log_time]
    simulation.log_times = [min(times), max(times)]
    error = log_time / 1_000_000 - EPOCH - simulation.now
    if error > simulation.log_time_error + TOLERANCE:
        raise Violation(
            "log time is a majority's",
            f"{raft.node_id} gives entries of term {raft.current_term} a time that is {error:.0f} s ahead. The clocks "
            f"of a majority were never ahead by more than {simulation.log_time_error:.0f} s",
        )


@operation("wall-clock-jump", 1)
def wall_clock_jump(simulation: Simulation, rng: random.Random) -> str:
    """Set one node's clock wrong. During the whole run, only a minority may have wrong clocks."""
    node = _some_node(simulation, rng)
    wrong = {other for other in simulation.nodes_in_order if other.wall_clock.greatest_error > MINUTE} | {node}
    if len(wrong) * 2 >= len(simulation.permanent_nodes):
        return ""
    error = rng.choice((10 * MINUTE, HOUR, 10 * YEAR)) * rng.uniform(0.5, 1.5) * rng.choice((1, 1, -1))
    before = node.wall_clock.error
    node.wall_clock.set_wrong(error)
    simulation.after(rng.choice((0.5, 3.0, 100.0)), lambda: node.wall_clock.set_wrong(before))
    return f"{node.node_id} is wrong by {error:.0f} s"


@operation("suspend", 2, feature="clocks")
def suspend(simulation: Simulation, rng: random.Random) -> str:
    """Suspend a node like a virtual machine that does not notice it. Its wall clock is corrected a while later."""
    node = _some_node(simulation, rng)
    if not node.is_up or node.is_blocked:
        return ""
    seconds = rng.choice((1.0, 3.0, 8.0)) * rng.uniform(0.5, 1.5)
    node.pause(seconds)
    life, began_at = node.lives, simulation.now

    def proceed() -> None:
        """Set the clocks back before the node does anything. They have stood still."""
        if node.lives == life and not simulation.is_ending:
            _set_back(simulation, node, simulation.now - began_at)

    simulation.after(seconds, proceed)
    return f"{node.node_id} for {seconds:.1f} s"


def _set_back(simulation: Simulation, node: SimulatedNode, seconds: float) -> None:
    if simulation.profile.has_wrong_clocks:  # leases need a monotonic clock that continues meanwhile
        node.clock.change(simulation.now, jump=-seconds * node.clock.rate)
    before = node.wall_clock.error
    node.wall_clock.set_wrong(before - seconds)
    simulation.after(1.0, lambda: node.wall_clock.set_wrong(before))
