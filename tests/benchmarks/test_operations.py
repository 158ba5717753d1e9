"""The benchmark of large operations runs its steps on two builds."""

import pytest

from benchmarks.operations.__main__ import main


@pytest.mark.long("benchmarks")
def test_a_short_run_compares_two_builds(capsys):
    steps = "copy,adopt,start,settle,learner,backup,restore,start,check"
    assert main(["--scenarios", "files:20", "--steps", steps, "--baseline", "."]) == 0
    printed = capsys.readouterr().out
    assert "Gain in time" in printed
    assert "`raft restore`, until ready" in printed
