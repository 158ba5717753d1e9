"""The benchmark of commands measures two builds, and reports the ratios within its rounds."""

import json

import pytest

from benchmarks.commands.__main__ import ROOT, Turn, main, summarize


def test_a_ratio_is_taken_within_each_round_so_that_a_drifting_machine_cancels_out():
    rounds = [{"before": Turn(speed, 1, 1), "now": Turn(2 * speed, 1, 1)} for speed in (10, 100, 40)]
    assert summarize(rounds)["rate"] == {"before": 40, "now": 80, "ratio": 2, "lowest": 2, "highest": 2}


@pytest.mark.long("benchmarks")
def test_a_short_run_beside_this_build_measures_both(capsys):
    main(["--before", str(ROOT), "--loads", "16", "--rounds", "1", "--seconds", "0.5", "--json"])
    found = json.loads(capsys.readouterr().out)["16"]
    assert all(found[measure][build] > 0 for measure in Turn._fields for build in ("before", "now"))
