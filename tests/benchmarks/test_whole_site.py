"""The site benchmark runs, and its figures mean what its help says."""

import json

import pytest

from benchmarks.__main__ import main
from benchmarks.whole_site.measure import Sample, figures
from benchmarks.whole_site.report import as_markdown
from benchmarks.whole_site.worker import Request
from tests import services


def row(system="postgresql", count=1):
    """A measurement from second 10 to second 12, in which host b makes `count` reads besides."""
    requests = [
        ("a", Request(8.0, 9.0, True, "shop", 9, 9)),  # before
        ("a", Request(10.0, 10.5, True, "shop", 1, 0)),
        ("b", Request(11.0, 13.0, True, "shop", 0, 1)),  # ends too late to count, but its latency does
        *[("b", Request(10.0, 10.25, True, "", 0, 0))] * count,
    ]
    before = Sample(10.0, 0, 0.0, {"proxy": 0.0, "node a": 1.0, "app a": 1.0, "app b": 1.0})
    after = Sample(12.0, 8, 0.0, {"proxy": 0.25, "node a": 1.5, "app a": 1.5, "app b": 1.25})
    return {"system": system, "workload": "shop", "rtt": 1, "clients": 4, "reasons": {}} | figures(
        requests, before, after
    )


def test_figures_are_for_the_requests_of_the_measured_period():
    expected = {"rate": 1, "p99": 2000, "p50_a": 500, "again": 0.5, "lock": 0.5, "cpu_top": 500, "cpu_all": 625}
    assert {key: row()[key] for key in expected} == expected


def test_the_markdown_has_ratios_of_the_medians():
    lines = list(as_markdown([row(count=3), *(row("raftlog-sqlite", count) for count in (99, 5, 1))]))
    assert lines[1:4] == [
        "| Workload | postgresql | raftlog-sqlite |",
        "| --- | --: | --: |",
        "| `shop` | 2/s | 1.50 |",
    ]


@pytest.mark.long("benchmarks")
def test_the_site_runs_on_three_hosts_and_their_rows_add_up(tmp_path):
    services.program("gcc")
    arguments = "--systems raftlog-sqlite --workloads counter --clients 1 --warm 0 --seconds 0.2 --json".split()  # noqa: SIM905
    assert main([*arguments, str(tmp_path / "rows.json")]) == 0
    [measured] = json.loads((tmp_path / "rows.json").read_text())
    assert measured["errors"] == 0
