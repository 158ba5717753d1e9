"""The pages show details only when they are a problem, and offer only the actions that can succeed."""

import json
import re
from types import SimpleNamespace

import pytest

from raftlog.admin import activity
from raftlog.admin.live import fragment, poll
from raftlog.admin.members import NodeForm
from raftlog.admin.pages import LIVE_PERMISSIONS
from raftlog.admin.tabs import LIVE
from raftlog.client.waits import Activity, WaitEvent
from raftlog.operations.status.activity import ClusterActivity
from raftlog.operations.status.report import WithheldLease
from raftlog.operations.status.sections import WriteLockRequest, WriteLockStatus
from tests.operations.status.reports import WAITING_NODE, report_of, settings, status

pytestmark = pytest.mark.usefixtures("with_admin")


def report_with(up):
    """Return the report of three voters, of which b is the leader."""
    return report_of(settings(), **{name: status(name, role="leader" if name == "b" else "follower") for name in up})


def page(name, report):
    return fragment(name, report, set(LIVE_PERMISSIONS))


def buttons(report, css_class='button[^"]*'):
    return re.findall(rf'<button class="{css_class}" name="action" [^>]*aria-label="(.*?)"', page("members", report))


@pytest.mark.parametrize(("seconds", "is_shown"), [(0.04, False), (3.0, True)])
def test_the_write_lock_is_shown_once_it_is_held_for_long(seconds, is_shown):
    report = report_with("abc")
    holder = {"program": "shell", "node": "a", "seconds": seconds, "schema_lock": False}
    report.write_lock = WriteLockStatus(holder=WriteLockRequest(**holder))
    assert ("write lock" in page("cluster", report)) is is_shown


def test_only_a_withheld_lease_is_shown():
    report = report_with("abc")
    a, b, c = report.members
    a.lease, b.lease, c.lease = "held", "idle", "slow"
    c.lease_withheld = WithheldLease("it has stalled", 9)
    assert re.findall(r"lease on (\w)", page("cluster", report)) == ["c"]


@pytest.mark.parametrize(("supported", "is_shown"), [(1, False), (2, True)])
def test_the_feature_version_is_shown_while_a_member_holds_it_back(supported, is_shown):
    report = report_with("ab")
    report.feature_version = report.members[0].supported_feature_version = 1
    report.members[1].supported_feature_version = supported
    assert ("Feature version" in page("cluster", report)) is is_shown


def test_an_outdated_members_setting_is_a_note_that_needs_no_attention():
    report = report_with("abc")
    report.conditions, report.outdated_members = [], ["d"]  # without the warning about ws://
    markup = page("cluster", report)
    assert markup.count("still lists d") == 1
    assert "rl-well" in markup
    assert "Needs attention" not in markup


@pytest.mark.parametrize("name", LIVE)
def test_the_updates_of_a_single_member_without_a_node_show_no_error(rf, name):
    request = rf.get("/?since=0")
    request.user = SimpleNamespace(is_authenticated=True, is_active=True, is_staff=True, has_perm=lambda name: True)
    message = json.loads(poll(request, name).content)
    assert "off" not in message
    assert "only member" in message["html"]
    assert re.findall("cannot be reached|rl-down|rl-warned|rl-ill|<button|raft run", message["html"]) == []


def test_a_healthy_cluster_has_no_emphasized_action():
    assert len(buttons(report_with("abc"))) == 11
    assert buttons(report_with("abc"), "button") == []


def test_with_a_dead_voter_only_what_keeps_a_majority_is_offered_and_its_replacement_is_advised():
    offered = ["Make leader: a", "Replace a", "Replace b", "Demote c", "Replace c", "Remove c"]
    assert buttons(report_with("ab")) == offered
    assert buttons(report_with("ab"), "button") == ["Replace c"]


def test_a_waiting_node_is_added_by_its_advised_button():
    answers = {name: status(name, role="leader" if name == "b" else "follower") for name in "abc"}
    waiting = status("d", cluster_id="", leader_id="", members={}, configuration={})
    report = report_of(settings(**WAITING_NODE), **answers, d=waiting)
    assert buttons(report, "button") == ["Add d"]
    row = page("members", report).partition('data-node="d"')[2]
    form = NodeForm(dict(re.findall(r'<input type="hidden" name="(\w+)" value="(.*?)">', row)))
    assert form.is_valid(), form.errors
    assert form.cleaned_data == {"node_id": "d", "address": WAITING_NODE["ADDRESS"], "learner": False}


@pytest.mark.parametrize("up", ["b", "ac"])
def test_nothing_is_offered_without_a_majority_or_a_leader(up):
    assert buttons(report_with(up)) == []


def test_the_activity_page_begins_with_the_longest_wait():
    assert set(activity.WAITS_FOR) == set(WaitEvent)
    waits = [Activity(WaitEvent.LOCK, "shell", 2.5), Activity(WaitEvent.COMMIT, "shell", 0.5)]
    idle = ClusterActivity({}, [], [], [], [])
    assert activity.summary(idle).startswith("No request is waiting, and")
    assert activity.summary(idle._replace(slowest=waits)).endswith("the longest recent wait was 2.5 s, for a lock.")
    assert activity.summary(idle._replace(waiting=waits)).startswith("2 requests are waiting")
