"""The admin's pages run no visitor's regular expression, and show errors. Only some visitors see rows."""

import pytest
from django.core.management.base import CommandError

CATASTROPHIC = "(a+)+$"


@pytest.fixture
def admin_pages(with_admin):
    from raftlog.admin import consistency, log

    return {"log": log, "consistency": consistency}


def test_a_search_in_the_log_takes_text_and_no_pattern(admin_pages, monkeypatch):
    """This regular expression would hold the interpreter's lock for years. The node would stand still."""
    log = admin_pages["log"]
    monkeypatch.setattr(log, "line_of", lambda entry: entry["line"])
    form = log.FilterForm({"text": CATASTROPHIC})
    assert form.is_valid()
    matches = form.matches
    assert not matches({"line": "a" * 40 + "!"})
    assert matches({"line": f"note='{CATASTROPHIC.upper()}'"})


def test_a_comparison_that_fails_says_why(admin_pages, monkeypatch):
    consistency = admin_pages["consistency"]

    def find_members(settings):
        raise CommandError("whatever it was")

    monkeypatch.setattr(consistency, "find_members", find_members)
    comparison = consistency.Comparison()
    comparison.begin()
    comparison._thread.join(10)
    assert comparison.error == "CommandError: whatever it was"
