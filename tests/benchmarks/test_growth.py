"""The benchmark of waiters, browsers and large calls runs each workload on two builds."""

import json

import pytest

from benchmarks.growth.__main__ import WORKLOADS, main
from benchmarks.turns import ROOT


@pytest.mark.long("benchmarks")
def test_a_short_run_beside_this_build_measures_every_workload(capsys):
    other = f"@{ROOT}"
    sizes = ["--tasks", "6", "--browsers", "3", "--items", "10"]
    main(["--builds", f"{ROOT},{other}", *sizes, "--rounds", "1", "--json"])
    found = json.loads(capsys.readouterr().out)
    assert tuple(found) == WORKLOADS
    assert all(summary[other]["cpu_milliseconds_ratio"][0] > 0 for summary in found.values())
    assert [each["finished"] for each in found["semaphore"].values()] == [6, 6]
