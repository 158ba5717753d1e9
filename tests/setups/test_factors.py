"""The setups cover each pair of choices."""

from itertools import combinations, product

from tests.setups.factors import FACTORS, SETUPS


def missing_pairs(setups):
    wanted = {pair for one, other in combinations(FACTORS, 2) for pair in product(one, other)}
    return wanted - {pair for setup in setups for pair in combinations(setup.split("-"), 2)}


def test_each_setup_has_one_value_of_each_factor():
    assert set(SETUPS) <= {"-".join(values) for values in product(*FACTORS)}


def test_each_pair_of_values_occurs_in_a_setup():
    assert missing_pairs(SETUPS) == set()


def test_no_setup_is_redundant():
    assert [setup for setup in SETUPS if not missing_pairs(set(SETUPS) - {setup})] == []
