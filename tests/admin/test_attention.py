"""The Cluster page shows what needs attention above its diagram, with the links that the user may follow."""

import re

import pytest

from raftlog.admin.attention import LINKS, link_for
from raftlog.admin.live import fragment
from raftlog.admin.pages import LIVE_PERMISSIONS
from raftlog.operations.status.conditions import Page, describe_condition
from raftlog.operations.status.report import ClusterReport
from raftlog.raft.server.problems import WarningCode
from tests.operations.status.reports import ALL_CONDITIONS, report_of, settings, status

pytestmark = pytest.mark.usefixtures("with_admin")


def above_the_diagram(*conditions, rights=LIVE_PERMISSIONS):
    report = ClusterReport(voters=3, voters_up=3, can_write=True, conditions=list(conditions))
    return fragment("cluster", report, set(rights)).partition("<svg")[0]


def links_in(markup):
    return re.findall(r'href="(.*?)"', markup)


def test_every_condition_has_a_link_and_keeps_the_banner_from_being_green():
    assert "rl-well" in above_the_diagram()
    assert set(LINKS) == set(Page)
    for name in ALL_CONDITIONS:
        markup = above_the_diagram(
            describe_condition(name, "a", catalog=ALL_CONDITIONS, pid=1, index=9, restore_options="")
        )
        assert "rl-warned" in markup, name
        assert len(links_in(markup)) == 1, name


@pytest.mark.parametrize(
    ("code", "permission", "url"),
    [
        (WarningCode.FAILED_CALLS, "view_scheduledcall", "../scheduledcall/?state=failed"),
        (WarningCode.RETRYING_CALLS, "view_scheduledcall", "../scheduledcall/?state=retrying"),
        (WarningCode.OVERDUE_CALLS, "view_scheduledcall", "../scheduledcall/?state=overdue"),
        (WarningCode.SLOW_COMMAND, "view_log", "activity/"),
        (WarningCode.MAY_DIFFER, "view_cluster", "consistency/"),
        (WarningCode.FAILED_ENTRY, "view_log", "log/?kind=all"),
    ],
)
def test_a_link_requires_the_permission_of_its_page(code, permission, url):
    warning = "something needs attention"
    condition = describe_condition(code, "a", detail=warning)
    assert links_in(above_the_diagram(condition, rights=[permission])) == [url]
    markup = above_the_diagram(condition, rights=[])
    assert warning in markup
    assert links_in(markup) == []


def links_for_status(**fields):
    """Return the links for the warnings of a node whose status has these fields."""
    report = report_of(settings(), a=status("a", **fields), b=status("b", role="leader"), c=status("c"))
    return [link_for(each, report) for each in report.conditions]


@pytest.mark.parametrize("text", ["2 scheduled calls have failed", "two jobs went wrong", "the rows differ"])
def test_a_reworded_warning_keeps_its_link(text):
    assert links_for_status(warnings=[{"code": "failed_calls", "text": text}]) == [LINKS[Page.FAILED_CALLS]]


def test_a_warning_without_a_known_code_links_to_the_members():
    text = "2 scheduled calls have failed"
    assert links_for_status(warnings=[{"code": "of a later release", "text": text}]) == [LINKS[Page.MEMBERS]]


def test_frequent_elections_link_to_the_elections():
    assert links_in(above_the_diagram(describe_condition("frequent_elections", detail="9"))) == ["elections/"]


@pytest.mark.parametrize("page", ["cluster", "members"])
def test_the_banner_is_amber_while_writes_still_succeed(page):
    diverged = status("a", problems=[{"code": "diverged", "text": "row 7 differs"}])
    markup = fragment(page, report_of(settings(), a=diverged, b=status("b", role="leader")), set())
    assert "writes still succeed" in markup
    assert "rl-health rl-warned" in markup
