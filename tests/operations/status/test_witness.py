"""The status says that it does not know, instead of reporting an outage, if only its own connections are slow."""

import msgspec
import pytest

from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.operations.status.collect import collect
from raftlog.operations.status.conditions import NO_LEADER, UNCONFIRMED
from raftlog.operations.status.report import NodeStatus
from raftlog.operations.status.sentences import sentence
from raftlog.utils import hints
from tests.operations.status.reports import REFUSED, report_of, settings, status

SLOW = TimeoutError("timed out")


def names(report):
    return {each.name for each in report.conditions if not each.node_id}


@pytest.mark.parametrize(
    ("here", "answers", "expected"),
    [
        ("a", {"a": status("a"), "b": SLOW, "c": SLOW}, "a follows b in term 3."),
        ("a", {"a": status("a"), "b": SLOW, "c": status("c")}, "a follows b in term 3."),
        ("b", {"a": SLOW, "b": status("b", role="leader"), "c": SLOW}, "b leads in term 3."),
    ],
)
def test_a_node_that_is_in_contact_makes_the_verdict_unknown(here, answers, expected):
    report = report_of(settings(NODE_ID=here), **answers)
    assert (sentence(report), report.exit_code, names(report)) == (expected, UNCONFIRMED, {"unconfirmed"})
    assert report.health.endswith("the state of the cluster is unknown.")


@pytest.mark.parametrize("answers", [{"a": status("a", leader_id=""), "b": SLOW}, {"a": status("a"), "b": REFUSED}])
def test_a_real_outage_is_reported_with_one_advice(answers):
    report = report_of(settings(), **answers)
    assert (report.exit_code, names(report)) == (NO_LEADER, {"no_majority"})
    assert report.health.endswith("bring one more back.")
    assert "bring back b or c." in report.conditions[-1].text


def test_a_leader_that_was_lost_during_the_wait_is_no_witness():
    own = iter([status("a"), status("a", leader_id="")])

    def ask(address):
        if address is not None:
            raise NodeUnavailable("slow") from SLOW
        return msgspec.convert(next(own), NodeStatus)

    assert collect(settings(), ask).exit_code == NO_LEADER


def test_in_a_playground_a_nodes_problem_names_that_nodes_script(monkeypatch):
    monkeypatch.setenv(hints.PLAYGROUND, "playground")
    problems = [{"code": "diverged", "text": "run `manage.py raft repair --database` on its host"}]
    report = report_of(settings(), a=status("a"), b=status("b", role="leader"), c=status("c", problems=problems))
    assert [each.text for each in report.conditions] == ["run `playground/c raft repair --database` on its host"]


@pytest.mark.parametrize(
    ("place", "script"), [("on d.", "d"), ("on d, and", "d"), ("on each host", "NODE"), ("once", "b"), ("on a", "a")]
)
def test_in_a_playground_a_command_names_the_script_of_the_host_that_follows_it(monkeypatch, place, script):
    monkeypatch.setenv(hints.PLAYGROUND, "playground")
    monkeypatch.setenv("RAFTLOG_NODE_ID", "b")
    assert hints.for_playground(f"`manage.py raft run` {place}") == f"`playground/{script} raft run` {place}"


@pytest.mark.parametrize("last_contact", [4.0, None])
def test_a_follower_that_no_longer_hears_its_leader_is_no_witness(last_contact):
    own = status("a")
    own["members"]["b"]["last_contact"] = last_contact
    report = report_of(settings(), a=own, b=SLOW, c=SLOW)
    assert (report.exit_code, names(report)) == (NO_LEADER, {"no_majority"})
