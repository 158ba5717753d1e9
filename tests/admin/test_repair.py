"""At each step of a repair, the pages name the node that has diverged, its state and the remaining steps, once."""

import pytest
from django.contrib.auth.models import User

from raftlog.client.effects import Effects
from raftlog.exceptions import ReadNotConfirmed
from raftlog.middleware.unavailable import unavailable
from raftlog.node.divergence.compare import REPAIR_ADVICE
from tests.admin.log_pages import text_of
from tests.admin.outage_site import request_for
from tests.operations.status.reports import report_of, settings, status

# As the nodes of every release word it.
DIVERGENCE_MESSAGE = (
    "this node's database has diverged since or before entry 7: row 1 of table bank_account differs in balance. "
    f"It refuses linearizable reads and proposals. {REPAIR_ADVICE.format(node_id='c')}"
)
DIVERGED = status(
    "c",
    problems=[
        {"code": "diverged", "text": DIVERGENCE_MESSAGE},
        {"code": "apply_fails", "text": "nothing more is applied to a database that has diverged"},
    ],
)


def report_with(c=None, here="a", remembered=DIVERGENCE_MESSAGE):
    warnings = [{"code": "may_differ", "text": f"c: {remembered}", "fields": {"peer": "c"}}]
    peers = {"a": status("a", warnings=warnings), "b": status("b", role="leader", warnings=warnings)}
    return report_of(settings(NODE_ID=here), **peers, **({"c": c} if c else {}))


def steps_by_node(report):
    return [(each.node_id, [step["run"].split("raft ")[-1] for step in each.steps]) for each in report.conditions]


@pytest.fixture
def page(with_admin, monkeypatch):
    from raftlog.admin import live

    monkeypatch.setattr(live, "history_context", dict)
    return lambda name, report: text_of(live.fragment(name, report, set()))


@pytest.mark.parametrize(
    ("c", "steps", "state"),
    [
        (DIVERGED, ["stop the node", "repair --database", "run"], "diverged"),
        (None, ["repair --database", "run"], "diverged, not responding"),
    ],
    ids=["running", "stopped"],
)
def test_the_diverged_node_has_its_state_and_the_remaining_steps(page, c, steps, state):
    report = report_with(c)
    assert steps_by_node(report) == [("c", steps)]
    cluster = page("cluster", report)
    assert (cluster.count("has diverged"), cluster.count("raft repair")) == (1, 1)
    assert "retries automatically" not in cluster
    assert f"c ws://h:3 voter {state} 0 –" in page("members", report)


def test_a_divergence_that_only_the_peers_still_remember_ends_with_the_restart():
    assert report_with(status("c")).conditions == []


def test_a_difference_that_only_the_peers_have_found_is_filed_once_under_the_node_that_differs():
    [condition] = report_with(status("c"), remembered="differs from the majority at entry 7").conditions
    assert (condition.node_id, condition.text) == ("c", "differs from the majority at entry 7")


def test_a_diverged_node_that_may_be_running_must_still_be_stopped():
    report = report_with(TimeoutError("timed out"))
    assert steps_by_node(report)[-1] == ("c", ["stop the node", "repair --database", "run"])


@pytest.mark.parametrize("may_view_cluster", [True, False])
def test_the_outage_page_says_why_the_host_is_out_of_service(outage, rf, monkeypatch, may_view_cluster):
    monkeypatch.setattr(outage.module, "report_of_cluster", lambda: report_with(DIVERGED, here="c"))
    user = User(is_staff=True)
    user.has_perm, user.has_module_perms = lambda name: may_view_cluster, lambda label: False
    text = text_of(unavailable(request_for(rf, "/office/", user), ReadNotConfirmed(""), Effects()).text)
    assert "out of service, because its database has diverged" in text
    assert "try again" not in text
    assert ("bank_account" in text, text.count("raft repair")) == (may_view_cluster, may_view_cluster)
