"""`raft members` during a change, with a stand-in for the cluster: c is to take the place of b."""

import io
from unittest import mock

import pytest
from django.core.management import CommandError, call_command

from raftlog.management.raft import members
from raftlog.operations.status.report import MemberStatus, NodeStatus
from raftlog.raft.consensus.configuration import Configuration, Server


@pytest.fixture
def cluster(monkeypatch):
    made = mock.Mock(leader_id="a", status=NodeStatus(configuration_index=7))
    servers, goal = dict.fromkeys("abc", Server("ws://host:1")), ("a", "c")
    made.configuration = Configuration("", servers, ("a", "b"), learners=("c",), goal_voters=goal, goal_members=goal)
    common = {"connected": True, "may_lead": True, "priority": 0, "lag": 0, "address": "ws://host:1"}
    made.members = {name: MemberStatus(voter=name != "c", **common) for name in servers}
    monkeypatch.setattr(members, "Cluster", lambda settings: made)
    return made


def test_the_table_says_who_is_to_leave_and_who_is_to_vote(cluster):
    call_command("raft", "members", stdout=(output := io.StringIO()))
    shown = " ".join(output.getvalue().split())
    assert "b voter, leaving" in shown
    assert "c learner, becoming a voter" in shown
    cluster.request.assert_not_called()


def test_abandon_asks_the_leader_and_then_reads_the_members_again(cluster):
    call_command("raft", "members", "--abandon", stdout=io.StringIO())
    assert cluster.mock_calls == [mock.call.abandon(), mock.call.refresh()]


def test_update_writes_no_impossible_address_into_the_log(cluster):
    cluster.member = cluster.members.get
    with pytest.raises(CommandError, match=r"--address 10\.0\.0\.7:8000: it must begin with ws://"):
        call_command("raft", "update", "b", "--address", "10.0.0.7:8000", stdout=io.StringIO())
    cluster.complete.assert_not_called()
    call_command("raft", "update", "b", "--address", "ws://10.0.0.7:8000", stdout=io.StringIO())
    assert cluster.complete.call_args.args[0].servers["b"].address == "ws://10.0.0.7:8000"
