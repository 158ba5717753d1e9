"""A failover takes one term, however far apart the hosts are."""

import pytest

from tests.seeds import seeds
from tests.simulation.wide_area import fail_over


@pytest.mark.seeds
@pytest.mark.parametrize(("nodes", "round_trip"), [(3, 0.1), (3, 0.3), (7, 0.1)])
def test_a_killed_leader_is_replaced_in_about_one_term(nodes, round_trip):
    """Its followers notice the closed connections within one round trip of each other."""
    failovers = [fail_over(seed, nodes, round_trip, power=False) for seed in seeds(20)]
    assert sum(each.terms for each in failovers) <= 26
