"""The benchmark of `migrate` and of a project's tests runs each step, on raftlog and on the stock backend."""

import json

import pytest

from benchmarks.development.__main__ import LAYOUTS, STEPS, main


@pytest.mark.long("benchmarks")
def test_a_short_run_measures_every_step_in_both_layouts(capsys):
    main(["--migrations", "30", "--tables", "5", "--rounds", "1", "--json"])
    found = json.loads(capsys.readouterr().out)
    assert list(found) == [f"{step}, {layout}" for step in STEPS for layout in LAYOUTS]
    assert all(summary["stock"]["cpu_seconds_ratio"][0] > 0 for summary in found.values())
