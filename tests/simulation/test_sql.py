"""The simulation of transactions on SQLite finds no bug. A seed always gives the same run, with much work in it."""

import io
import os
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.marks import exhaustive
from tests.seeds import FIRST_SEED
from tests.simulation.mutations import recorded
from tests.simulation.simulate import main
from tests.simulation.simulation import Options, simulate

pytestmark = pytest.mark.seeds

ROOT = Path(__file__).parents[2]
HASH = "from tests.simulation.simulation import *; print(simulate(Options(4, 3, workload='sql')).trace_hash)"


def run(*arguments):
    out = io.StringIO()
    code = main([*arguments, "--workload", "sql", "--nodes", "3", "--jobs", "1"], out)
    return code, out.getvalue()


@pytest.mark.parametrize("count", [3, *exhaustive(15)])
def test_seeds_find_no_violation(count):
    code, text = run("--seeds", f"{FIRST_SEED}-{FIRST_SEED + count - 1}")
    assert code == 0, text


@pytest.mark.long("variants")
def test_the_same_seed_gives_the_same_run_whatever_the_order_of_sets():
    hashes = {simulate(Options(4, 3, workload="sql")).trace_hash}
    for seed in ("1", "2"):
        environment = {**os.environ, "PYTHONHASHSEED": seed}
        answer = subprocess.run(
            [sys.executable, "-c", HASH], cwd=ROOT, env=environment, capture_output=True, text=True, check=True
        )
        hashes.add(answer.stdout.strip())
    assert len(hashes) == 1


@pytest.mark.long("variants")
def test_databases_work_while_they_are_attacked():
    """All invariants hold for an idle cluster, too. So this test counts the work."""
    endings = ("applied", "read", "rolled back", "conflict", "integrity", "locked", "lock lost", "paused")
    kinds = ("transactions", "commands", "schema changes")
    events = ("power failures", "kills", "applications killed", "fault: stop-application", "fault: depose-leader")
    events += ("claims held", "renewals held", "renewals lost", "entries of undisturbed holders")
    events += ("keys allocated", "fast inserts", "reads past entries without rows")
    events += ("queries by lease on a host that is behind",)
    events += ("groups of several calls", "groups stale", "calls skipped", "workers crashed")
    happened = {*(f"transactions {ending}" for ending in endings), *(f"proposed: {kind}" for kind in kinds), *events}
    missing = happened | {"commands applied", "commands integrity"}
    counters = Counter()
    for seed in range(40):  # which seeds show the rarer events changes with every change to the backend
        report = simulate(Options(seed, 3, workload="sql"))
        assert not report.violation
        counters += report.counters
        missing -= counters.keys()
        if not missing and counters["transactions applied"] > 100:
            break
    assert not missing
    assert counters["transactions applied"] > 100


@pytest.mark.long("planted-bugs")
def test_a_failing_seed_prints_what_the_transaction_did_and_the_command_that_replays_it():
    code, text = run("--seeds", str(recorded()["certification-skipped"]["seed"]), "--mutation", "certification-skipped")
    assert code == 1
    assert re.search("ROLLBACK TO|INSERT|UPDATE|DELETE|SELECT .* -> ", text)
    line = next(line for line in text.splitlines() if "replay: " in line)
    command = line.partition("python -m tests.simulation ")[2].split()
    again = io.StringIO()
    assert main(command, again) == 1
    fell = next(line for line in text.splitlines() if " fell at step " in line)
    assert fell in again.getvalue()


def test_the_simulation_without_databases_needs_no_django():
    program = "import sys, tests.simulation.simulate; sys.exit('django' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=False).returncode == 0
