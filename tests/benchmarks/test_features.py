"""The benchmark of the features times each at two sizes, and beside the stock backend where that has the feature."""

import json

import pytest

from benchmarks.features.__main__ import main


@pytest.mark.long("benchmarks")
def test_a_short_run_measures_the_features_at_both_sizes(capsys):
    main(["--rounds", "1", "--scale", "0.05", "--json"])
    found = json.loads(capsys.readouterr().out)
    assert all(min(row["ms"]) > 0 and row["growth"] > 0 for row in found.values())
    assert {"ratios" in row for row in found.values()} == {True, False}
