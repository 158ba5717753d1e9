"""Kills the leader of a cluster that spans regions, and measures the failover.

    python -m tests.simulation.wide_area --seeds 0-999

Each seed places the regions differently.
The settings are those that docs/howto/wide-area.md gives for the longest round trip.
"""

import argparse
import itertools
import math
from dataclasses import dataclass
from functools import partial
from statistics import mean, quantiles
from typing import Final

from raftlog.raft.consensus.settings import RaftSettings
from tests.simulation.network import NetworkProfile
from tests.simulation.profile import Profile
from tests.simulation.safety import Violation
from tests.simulation.simulate import be_quiet, numbers
from tests.simulation.simulated_node import SimulatedNode
from tests.simulation.simulation import LIVENESS_BOUND, Options, Simulation

ROUND_TRIPS: Final = (0.001, 0.05, 0.1, 0.3)  # seconds between the two regions that are furthest apart
QUIET_TIMEOUTS: Final = 3  # election timeouts for which a leader must last


@dataclass(frozen=True, slots=True)
class Failover:
    terms: int
    unseated_leaders: int  # servers that won an election, and lost their leadership again
    seconds: float  # until the last of the winners had committed an entry


class WideAreaSimulation(Simulation):
    """A cluster without clients and without faults, whose dead nodes stay dead."""

    def __init__(self, seed: int, nodes: int, round_trip: float) -> None:
        self.round_trip = round_trip
        super().__init__(Options(seed, nodes, events=0, learners=0))
        rng = self.rng("regions")
        regions = [(rng.random(), rng.random()) for _ in range(rng.randint(3, nodes))]
        furthest = max(itertools.starmap(math.dist, itertools.combinations(regions, 2)))
        places = dict(zip(self.node_ids, itertools.cycle(regions)))
        for sender, recipient in itertools.permutations(places, 2):
            share = math.dist(places[sender], places[recipient]) / furthest
            self.network.distances[sender, recipient] = share * round_trip / 2

    def _draw_profile(self, options: Options) -> Profile:
        settings = RaftSettings(
            election_timeout=max(0.5, 5 * self.round_trip),
            heartbeat_interval=max(0.1, self.round_trip),
            read_lease=True,
        )
        return Profile(
            settings=settings,
            network=NetworkProfile(min_delay=0.0001, max_delay=0.002, ordered=True),
            segment_bytes=1 << 20,
            sync_delay=0.005,
            apply_delay=0.001,
            clients=0,
            readers=0,
            keys=1,
            largest_padding=0,
            read_share=0.0,
            think_time=0.0,
        )

    def restart(self, node: SimulatedNode) -> None:
        node.start()

    def node_ended(self, node: SimulatedNode, power: bool) -> None:
        """Tell the peers of a killed process that their connections have closed. A host that loses power is silent."""
        if not power:
            for peer in node.peers:
                notice = partial(self.nodes[peer].connection_lost, node.node_id)
                self.after(self.network.distances[node.node_id, peer], notice)

    def wait_for_lasting_leader(self) -> tuple[SimulatedNode, float]:
        """Return the first leader that lasts, and the time at which it committed its first entry."""
        deadline = self.now + LIVENESS_BOUND
        quiet_seconds = QUIET_TIMEOUTS * self.profile.settings.election_timeout
        while self.now < deadline:
            self.run_until(self._has_working_leader, LIVENESS_BOUND)
            began_at, step_downs = self.now, self.counters["SteppedDown"]
            self.run_until(partial(self._has_more_step_downs, step_downs), quiet_seconds)
            if (leader := self.leader()) is not None and not self._has_more_step_downs(step_downs):
                return leader, began_at
        raise Violation("liveness", f"no leader lasted within {LIVENESS_BOUND:.0f} s")

    def _has_more_step_downs(self, count: int) -> bool:
        return self.counters["SteppedDown"] > count

    def _has_working_leader(self) -> bool:
        leader = self.leader()
        return leader is not None and leader.raft.commit_index >= leader.raft.as_leader.first_own_index


def fail_over(seed: int, nodes: int, round_trip: float, *, power: bool) -> Failover:
    """End the leader's process, or with `power` its host, and return what it took to replace it."""
    simulation = WideAreaSimulation(seed, nodes, round_trip)
    simulation.begin()
    former, _ = simulation.wait_for_lasting_leader()
    term, began_at, step_downs = former.raft.current_term, simulation.now, simulation.counters["SteppedDown"]
    former.crash(power=power)
    leader, committed_at = simulation.wait_for_lasting_leader()
    unseated = simulation.counters["SteppedDown"] - step_downs
    return Failover(leader.raft.current_term - term, unseated, committed_at - began_at)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.wide_area", description=__doc__.split("\n")[0])
    parser.add_argument("--seeds", type=numbers, default=range(100), help="7, 0-999 (both inclusive), or 1,5,9")
    seeds = parser.parse_args().seeds
    print("nodes  round trip  leader  mean terms  most terms  unseated  mean seconds  95th percentile")
    for nodes, round_trip, power in itertools.product((3, 7), ROUND_TRIPS, (False, True)):
        runs = [fail_over(seed, nodes, round_trip, power=power) for seed in seeds]
        terms, seconds = [run.terms for run in runs], [run.seconds for run in runs]
        unseated = sum(run.unseated_leaders for run in runs)
        print(
            f"{nodes:5}  {round_trip:10}  {'silent' if power else 'killed'}  {mean(terms):10.2f}  {max(terms):10}  "
            f"{unseated:8}  {mean(seconds):12.2f}  {quantiles(seconds, n=20)[-1]:15.2f}"
        )


if __name__ == "__main__":
    be_quiet()
    main()
