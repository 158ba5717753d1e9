"""The admin's pages run no visitor's regular expression, and show errors. Only some visitors see rows."""

import pytest
from django.core.management.base import CommandError
from django.test import RequestFactory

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


@pytest.mark.parametrize("may_run", [True, False])
def test_rows_that_differ_are_shown_to_those_who_may_compare(admin_pages, monkeypatch, may_run):
    consistency = admin_pages["consistency"]
    comparison = consistency.Comparison()
    row = {"key": [1], "reference": {"name": "Ada"}, "node": {"name": "Eve"}}
    since = {"exact": True, "index": 3}
    difference = {"node": "b", "table": "bank_account", "since": since, "cause": "a command", "rows": [row]}
    comparison.found = {"differences": [difference], "reference": "a"}
    monkeypatch.setattr(consistency, "_comparison", comparison)
    monkeypatch.setattr(consistency, "sentence", lambda found: "b differs")
    monkeypatch.setattr(consistency, "hashes", dict)
    monkeypatch.setattr(consistency, "may", lambda request, permission: may_run)
    monkeypatch.setattr(consistency, "render", lambda request, template, context: context)
    shown = consistency.view(RequestFactory().get("/"), {})
    assert ("Ada" in str(shown["lines"])) is may_run
