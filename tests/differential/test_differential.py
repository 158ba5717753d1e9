"""Generated projects: Django's own backend and two hosts with raftlog do the same."""

from contextlib import nullcontext

import pytest
from django.db import connections

from tests.backends.sizes import low_thresholds
from tests.differential import beside_writers
from tests.differential.faults import FAULTS, put_back
from tests.differential.run import fresh, run_seed, run_steps
from tests.differential.shrinking import Difference, shrink
from tests.differential.steps import Step
from tests.marks import ENGINES, exhaustive
from tests.seeds import seeds

pytestmark = pytest.mark.seeds

# Each runs with the usual thresholds, and again with low ones.
SEEDS = [
    ("sqlite3", seeds(4)),
    pytest.param("postgresql", seeds(2), marks=pytest.mark.postgresql),
    *exhaustive(("sqlite3", seeds(36, first=4)), ("postgresql", seeds(13, first=2))),
]


@pytest.mark.filterwarnings("ignore:CONCURRENTLY is ignored")  # these hosts have no node that could build an index
@pytest.mark.parametrize("option", ["", " --large"])
@pytest.mark.parametrize(("engine", "chosen_seeds"), SEEDS, ids=str)
def test_generated_projects_do_the_same_with_raftlog(engine, chosen_seeds, option, django_db_blocker):
    with django_db_blocker.unblock(), low_thresholds() if option else nullcontext():
        for seed in chosen_seeds:
            found = run_seed(engine, seed)
            assert found is None, f"python -m tests.differential --engine {engine} --seeds {seed}{option}\n{found}"


@pytest.mark.postgresql
@pytest.mark.filterwarnings("ignore:CONCURRENTLY is ignored")
@pytest.mark.parametrize("seed", [*seeds(1), *exhaustive(*seeds(1, first=1))])
def test_migrations_beside_a_writer_on_each_host_do_the_same_with_raftlog(seed, django_db_blocker):
    with django_db_blocker.unblock():
        found = beside_writers.run_seed(seed).difference
    assert found is None, f"python -m tests.differential --beside-writers --seeds {seed}\n{found}"


@pytest.mark.long("variants")
@pytest.mark.postgresql
@pytest.mark.filterwarnings("ignore:CONCURRENTLY is ignored")
def test_generating_a_migration_leaves_the_models_of_the_stock_side_unchanged(django_db_blocker):
    """In this seed, a writer's delete() follows a relation from a model that the migration is about to rename."""
    with django_db_blocker.unblock():
        assert beside_writers.run_seed(244017811).difference is None


def test_a_failing_program_is_made_smaller():
    """The smallest program has only the steps that the difference needs, at every depth."""
    steps = tuple(Step("atomic", children=tuple(Step("code", f"{n}{m}") for m in range(4))) for n in range(8))

    def run(candidate):
        texts = {child.text for step in candidate for child in step.children}
        return Difference(tuple(candidate), "hosts", "they differ") if {"21", "63"} <= texts else None

    smallest = shrink(run(steps), run)
    assert [[child.text for child in step.children] for step in smallest.steps] == [["21"], ["63"]]


@pytest.mark.parametrize("engine", ENGINES)
def test_a_difference_is_found(engine, django_db_blocker):
    """A step that asks which side runs it cannot give the same on both."""
    with django_db_blocker.unblock():
        found = run_steps(engine, [Step("code", "note(1)"), Step("code", "note(db.startswith('stock'))")])
    assert found is not None
    assert found.words == "stock gave True\nraftlog gave False"


@pytest.mark.parametrize("engine", ENGINES)
def test_a_connection_that_a_step_replaced_is_closed_in_the_end(engine, django_db_blocker):
    """A migration that breaks a foreign key stays in its atomic block, as the first step does."""
    with django_db_blocker.unblock(), fresh(engine) as sides:
        for code in ("transaction.atomic(db).__enter__()", "note(run('SELECT 1'))"):
            assert sides.run(Step("code", code, host=1)) == ("", "")
        replacement = connections[sides.raftlog.aliases[1]]
        assert replacement.connection is not None
    assert replacement.connection is None


@pytest.mark.long("planted-bugs")
@pytest.mark.parametrize(("name", "engine"), [(name, engine) for name in FAULTS for engine in FAULTS[name].seeds])
def test_a_fault_that_is_put_back_is_found(name, engine, django_db_blocker):
    seed = FAULTS[name].seeds[engine]
    with django_db_blocker.unblock(), put_back(name):
        assert run_seed(engine, seed), (
            f"seed {seed} has moved. Put the one that this command finds into tests/differential/faults.py: "
            f"python -m tests.differential --fault {name} --engine {engine} --seeds 0-199"
        )
