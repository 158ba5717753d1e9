"""The verdict of the Consistency page is dated, and is withdrawn once the cluster is known to have changed."""

import time

import pytest

from raftlog.operations.status.conditions import describe_condition
from tests.admin.comparisons import comparison_of, members, show_comparison
from tests.admin.log_pages import text_of

ON_B = {"node": "b", "table": "bank_account", "rows": [], "cause": "unknown", "since": {"index": 7, "exact": True}}


@pytest.fixture
def page(pages, monkeypatch):
    monkeypatch.setattr("tests.admin.log_pages.URL", "/admin/raftlog/cluster/consistency/")

    def text(comparison, report):
        show_comparison(monkeypatch, comparison, report)
        return text_of(pages.markup())

    return text


def with_condition(name, node_id):
    return members(conditions=[describe_condition(name, node_id, detail="row 7 differs")])


def test_a_verdict_has_its_date(page):
    text = page(comparison_of(), members())
    assert "a, b, c are identical" in text
    assert "Last compared at 1970-01-01 18:00:00-0600" in text


@pytest.mark.parametrize("name", ["diverged", "may_differ", "databases_differ"])
def test_nothing_is_identical_beside_a_divergence_that_the_comparison_did_not_find(page, name):
    text = page(comparison_of(), with_condition(name, "c"))
    assert "row 7 differs" in text
    assert "identical" not in text


def test_a_difference_remains_when_another_node_diverges(page):
    assert "identical" in page(comparison_of(ON_B), with_condition("diverged", "b"))
    text = page(comparison_of(ON_B), with_condition("diverged", "c"))
    assert "The data on b differs" in text
    assert "identical" not in text


@pytest.mark.parametrize("names", ["ac", "abcd"])
def test_a_verdict_ends_with_a_change_of_the_members(page, names):
    text = page(comparison_of(), members(names))
    assert "The members have changed" in text
    assert "identical" not in text


def test_a_member_that_does_not_respond_may_have_diverged_since(page):
    text = page(comparison_of(), members(down="c"))
    assert "No response from c" in text
    assert "identical" not in text


def test_a_verdict_does_not_depend_on_a_member_that_it_leaves_out(page):
    comparison = comparison_of()
    comparison.found.update(identical=["a", "b"], incomplete=["c"], exit_code=2)
    comparison.found["nodes"]["c"]["result"] = "did not answer"
    assert "a, b are identical" in page(comparison, members(down="c"))


def after_restart_of_b(report):
    report.members[1].uptime = 5.0
    return report


def test_a_difference_is_outdated_once_its_node_has_restarted_and_reports_none(page):
    text = page(comparison_of(ON_B), after_restart_of_b(members()))
    assert "This result is outdated" in text
    assert "differs" not in text
    assert "raft repair" not in text


def test_a_difference_remains_while_its_node_has_not_restarted(page):
    report = members()
    report.members[1].uptime = time.time()
    assert "The data on b differs" in page(comparison_of(ON_B), report)


def test_a_restart_without_a_repair_leaves_the_difference_and_its_steps_once(page):
    text = page(comparison_of(ON_B), after_restart_of_b(with_condition("diverged", "b")))
    assert "The data on b differs" in text
    assert text.count("raft repair") == 1


def test_a_removed_member_is_not_named(page):
    assert "differs" not in page(comparison_of(ON_B), members("ac"))


def test_the_only_member_needs_no_node_for_the_page(pages, monkeypatch):
    monkeypatch.setattr("tests.admin.log_pages.URL", "/admin/raftlog/cluster/consistency/")
    assert "no other database to compare with" in text_of(pages.markup())
