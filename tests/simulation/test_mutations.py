"""The checks can fail: each known bug is found by the simulation (tests/simulation/known_bugs.py)."""

import io
from functools import cache

import pytest

from tests.simulation.mutations import MAX_SEEDS, MUTATIONS, mutated, options_of, recorded
from tests.simulation.simulate import main
from tests.simulation.simulation import Options, simulate

pytestmark = pytest.mark.long("planted-bugs")


def test_every_mutation_has_a_recorded_seed_below_the_limit():
    assert set(recorded()) == set(MUTATIONS)
    assert all(entry["seed"] < MAX_SEEDS for entry in recorded().values())


def test_no_mutation_is_found_only_because_its_patch_no_longer_fits_the_code():
    misfits = ("no exception (TypeError)", "no exception (AttributeError)")
    assert [name for name, entry in recorded().items() if entry["invariant"] in misfits] == []


@cache
def violation_without_mutation(options):
    """Many mutations are found at the same seed."""
    return simulate(options).violation


@pytest.mark.parametrize("name", MUTATIONS)
def test_the_simulation_finds(name):
    """The recorded seed finds the bug, and is clean without it."""
    entry = recorded()[name]
    options = options_of(name, entry["seed"], entry["nodes"], entry["events"])
    with mutated(name):
        found = simulate(options).violation
    assert found, "the seed has moved. Record a new one: python -m tests.simulation.mutations --renew"
    assert not violation_without_mutation(options)


def test_a_mutation_is_switched_off_again():
    options = Options(recorded()["no-dedup"]["seed"], leases=False, learners=0)
    before = simulate(options)
    with mutated("no-dedup"):
        assert simulate(options).violation
    after = simulate(options)
    assert not after.violation
    assert after.trace_hash == before.trace_hash


@pytest.mark.parametrize("jobs", ["1", "2"])
def test_the_command_line_finds_a_mutation_in_its_own_process_and_in_workers(jobs):
    seed = str(recorded()["commit-older-term"]["seed"])
    seeds = f"{seed}-{int(seed) + 1}"
    arguments = ["--seeds", seeds, "--nodes", "5", "--jobs", jobs]
    assert main([*arguments, "--mutation", "commit-older-term"], out=io.StringIO()) == 1
    assert main(arguments, out=io.StringIO()) == 0
