"""A few seeds on each engine, in both setups. `.ci/long new-seeds` runs more."""

import pytest

from tests.differential.commands.programs import generate, make_round
from tests.differential.commands.run import Project, compare
from tests.seeds import seeds

pytestmark = [pytest.mark.processes, pytest.mark.timeout(600)]


@pytest.mark.parametrize("is_beside_default", [False, True], ids=["whole database", "beside default"])
@pytest.mark.parametrize("engine", ["sqlite3", pytest.param("postgresql", marks=pytest.mark.long("clusters"))])
def test_a_call_does_what_its_function_does_in_atomic(engine, is_beside_default, tmp_path):
    rounds = [each for seed in seeds(2) for each in generate(seed, engine)]
    caught = [["hook", 1], ["insert", 0], ["catch", "bare", [["insert", 0]]]]
    rounds.append(make_round("a caught error of raw SQL", together=[(1, caught), (1, [["count"]])]))
    differences, ours = compare(Project(engine, tmp_path, is_beside_default=is_beside_default), rounds)
    assert not differences, "\n".join(differences)
    assert any(map(ours.shares_transaction, ours.transactions))
    assert any(name.endswith(", hooks") for name in ours.found)
