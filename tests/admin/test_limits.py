"""The admin's pages show errors."""

from django.core.management.base import CommandError

from raftlog.node.divergence import results
from raftlog.operations.divergence.comparison_requests import GetComparison, StartComparison
from tests.operations.status.reports import settings
from tests.waiting import wait_until


def test_a_comparison_that_fails_says_why(monkeypatch):
    def find_members(settings):
        raise CommandError("whatever it was")

    monkeypatch.setattr(results, "find_members", find_members)
    node = results.ComparisonResults(settings())
    node.start(StartComparison())
    wait_until(lambda: not node.latest(GetComparison()).is_running)
    assert node.latest(GetComparison()).error == "CommandError: whatever it was"
