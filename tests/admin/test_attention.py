"""The Cluster page shows what needs attention above its diagram, with the links that the user may follow."""

import re

import pytest

from raftlog.admin.attention import BY_CONDITION
from raftlog.admin.live import fragment
from raftlog.admin.pages import LIVE_PERMISSIONS
from raftlog.operations.status.conditions import CONDITIONS, describe_condition
from raftlog.operations.status.report import ClusterReport

pytestmark = pytest.mark.usefixtures("with_admin")


def above_the_diagram(*conditions, rights=LIVE_PERMISSIONS):
    report = ClusterReport(voters=3, voters_up=3, conditions=list(conditions))
    return fragment("cluster", report, set(rights)).partition("<svg")[0]


def links_in(markup):
    return re.findall(r'href="(.*?)"', markup)


def test_every_condition_has_a_link_and_keeps_the_banner_from_being_green():
    assert "rl-well" in above_the_diagram()
    assert set(BY_CONDITION) <= set(CONDITIONS)
    for name in CONDITIONS:
        markup = above_the_diagram(describe_condition(name, "a", pid=1))
        assert "rl-warned" in markup, name
        assert len(links_in(markup)) == 1, name


@pytest.mark.parametrize(
    ("warning", "permission", "url"),
    [
        ("2 scheduled calls have failed.", "view_scheduledcall", "../scheduledcall/?state=failed"),
        ("1 scheduled call is being retried.", "view_scheduledcall", "../scheduledcall/?state=retrying"),
        ("2 scheduled calls are overdue by", "view_scheduledcall", "../scheduledcall/?state=overdue"),
        ("the rows of shop_order differ between hosts", "view_cluster", "consistency/"),
        ("entry 7 is applied on the other hosts", "view_log", "log/?kind=all"),
    ],
)
def test_a_link_requires_the_permission_of_its_page(warning, permission, url):
    condition = describe_condition("warning", "a", detail=warning)
    assert links_in(above_the_diagram(condition, rights=[permission])) == [url]
    markup = above_the_diagram(condition, rights=[])
    assert warning in markup
    assert links_in(markup) == []
