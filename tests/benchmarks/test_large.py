"""The benchmark of migrations and bulk writes can repeat each step, on raftlog and on the stock backend."""

import json

import pytest

from benchmarks.large.__main__ import STEPS, main
from tests import services


@pytest.mark.long("benchmarks")
def test_a_short_run_measures_every_step_on_both_systems(capsys):
    services.program("gcc")
    sizes = ["--rows", "100", "--tables", "1", "--models", "5"]
    main(["--systems", "raftlog-sqlite,sqlite", *sizes, "--rounds", "2", "--json"])
    found = json.loads(capsys.readouterr().out)["SQLite"]
    assert tuple(found) == STEPS
    assert all(summary["sqlite"]["cost_ratio"][0] > 0 for summary in found.values())
