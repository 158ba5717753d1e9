"""An advisory lock never has two holders, whatever happens to messages, nodes and leaders."""

from collections import Counter

import pytest

from raftlog.runtime import lock_leader
from raftlog.runtime.lock_leader import LockLeader
from tests.simulation.lockers import LockSimulation
from tests.simulation.safety import Violation
from tests.simulation.simulation import Options

pytestmark = pytest.mark.seeds


def run(seeds):
    counters = Counter()
    for seed in seeds:
        simulation = LockSimulation(Options(seed, nodes=3 if seed % 3 else 5, events=4000, leases=seed % 4 == 0))
        try:
            simulation.run()
        except Violation as violation:
            violation.add_note(f"seed {seed}")
            raise
        counters += simulation.counters
    return counters


def test_lockers_take_turns_under_faults():
    counters = run(range(20))
    assert all(counters[what] for what in ("locks checked", "locks lost", "locks ended by an entry"))


@pytest.mark.long("planted-bugs")
def test_the_simulation_finds_a_new_leader_that_does_not_wait_for_holders(monkeypatch):
    monkeypatch.setattr(LockLeader, "_open", lambda self: None)
    with pytest.raises(Violation, match=r"rel(y|ies) on"):
        run(range(100))


@pytest.mark.long("planted-bugs")
def test_the_simulation_finds_a_leader_that_ends_leases_early(monkeypatch):
    monkeypatch.setattr(lock_leader, "LEASE", 0.3)
    monkeypatch.setattr(lock_leader, "KEPT_FOR", 0)
    with pytest.raises(Violation, match=r"rel(y|ies) on"):
        run(range(100))
