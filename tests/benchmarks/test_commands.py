"""The benchmark of commands measures two builds, and reports the ratios within its rounds."""

import json

import pytest

from benchmarks.commands import ceiling
from benchmarks.commands.__main__ import Turn, main
from benchmarks.turns import ROOT, summarize
from tests import services


def test_a_ratio_is_taken_within_each_round_so_that_a_drifting_machine_cancels_out():
    speeds = (10, 100, 40)
    found = summarize(
        {"now": [Turn(2 * each, 1, 1) for each in speeds], "before": [Turn(each, 1, 1) for each in speeds]}
    )
    assert (found["now"]["rate"], found["before"]["rate"], found["before"]["rate_ratio"]) == (80, 40, (2, 2, 2))


def test_a_worker_can_use_one_core_and_a_postgresql_server_all_of_its_host():
    assert ceiling.ceiling({"app-a": 0.1, "node-a": 0.25, "worker-a": 0.8}, cores=8) == 1250
    assert ceiling.ceiling({"app-a": 0.5, "postgres-a": 0.8}, cores=8) == 10_000
    assert ceiling.ceiling({"app-a": 2.0, "postgres-a": 0.4}, cores=8) == 10_000


@pytest.mark.long("benchmarks")
def test_a_short_run_beside_this_build_measures_both(capsys):
    services.program("gcc")
    systems = f"raftlog-sqlite,raftlog-sqlite@{ROOT}"
    main(["--systems", systems, "--loads", "16,list-follower", "--rounds", "1", "--seconds", "0.5", "--json"])
    found = json.loads(capsys.readouterr().out)
    for load in ("16, 0 ms", "list-follower, 0 ms"):
        assert [each["rate"] > 0 for each in found["loads"][load].values()] == [True, True]
    assert found["memory"]["raftlog-sqlite"]["worker"][0] > 0
