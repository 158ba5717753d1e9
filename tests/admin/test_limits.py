"""The admin's pages show errors."""

from django.core.management.base import CommandError


def test_a_comparison_that_fails_says_why(with_admin, monkeypatch):
    from raftlog.admin import consistency

    def find_members(settings):
        raise CommandError("whatever it was")

    monkeypatch.setattr(consistency, "find_members", find_members)
    comparison = consistency.Comparison()
    comparison.begin()
    comparison._thread.join(10)
    assert comparison.error == "CommandError: whatever it was"
