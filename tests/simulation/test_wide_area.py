"""A failover takes one term, however far apart the hosts are."""

import pytest

from tests.seeds import seeds
from tests.simulation.wide_area import WideAreaSimulation, fail_over


@pytest.mark.seeds
@pytest.mark.parametrize(("nodes", "round_trip"), [(3, 0.1), (3, 0.3), (7, 0.1)])
def test_a_killed_leader_is_replaced_in_about_one_term(nodes, round_trip):
    """Its followers notice the closed connections within one round trip of each other."""
    failovers = [fail_over(seed, nodes, round_trip, power=False) for seed in seeds(20)]
    assert sum(each.terms for each in failovers) <= 26


@pytest.mark.parametrize("seed", range(3))
def test_a_server_that_ranks_first_but_cannot_receive_does_not_prevent_an_election(seed):
    """It repeats its request for a pre-vote in every heartbeat interval, which is as long as a round trip here."""
    simulation = WideAreaSimulation(seed, nodes=5, round_trip=0.1)
    simulation.network.distances = dict.fromkeys(simulation.network.distances, 0.05)
    simulation.begin()
    former, _ = simulation.wait_for_lasting_leader()
    deaf = min(former.peers)
    simulation.network.cut |= {(sender, deaf) for sender in simulation.node_ids}
    killed_at = simulation.now
    former.crash(power=False)
    leader, committed_at = simulation.wait_for_lasting_leader()
    assert leader.node_id != deaf
    assert committed_at - killed_at < 5
