"""The history of the members says that a transfer has succeeded only if the log shows it."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from raftlog.node.requests import NodeRequests
from raftlog.operations.membership.requests import ListPastChanges
from tests.raft.consensus.clocks import with_clocks


@pytest.fixture
def cluster():
    cluster = with_clocks({"a": 0, "b": 0, "c": 0})
    cluster.elect("a")
    cluster.run(1.0)
    return cluster


def request_transfer_to_b(cluster, asked_by):
    cluster.do("a", lambda raft: raft.request_transfer("b", cluster.now, asked_by))
    cluster.run(5.0)


def transfers(cluster):
    """The transfers in c's history, from the newest on."""
    raft = cluster.rafts["c"]
    node = SimpleNamespace(
        _state=SimpleNamespace(monitor=nullcontext(), raft=raft),
        _payload=lambda index: raft.log.slice(index, index, 1).payloads[0],
    )
    changes = NodeRequests._past_changes(node, ListPastChanges(10)).changes
    return [(change.text, change.asked_by) for change in changes if change.asked_by]


def test_a_failed_transfer_does_not_share_the_success_of_a_second_attempt(cluster):
    cluster.partition("ac", "b")
    request_transfer_to_b(cluster, "ada")
    assert transfers(cluster) == [("Transfer leadership to b (requested)", "ada")]
    cluster.heal()
    cluster.run(2.0)
    request_transfer_to_b(cluster, "ben")
    assert transfers(cluster) == [("Transfer leadership to b", "ben"), ("Transfer leadership to b (failed)", "ada")]


def test_the_outcome_is_unknown_if_the_next_leader_does_not_name_itself(cluster):
    """Like release 0.2.0, a leader whose clock is not set appends an empty no-op."""
    cluster.partition("ac", "b")
    request_transfer_to_b(cluster, "ada")
    cluster.rafts["c"].wall_offset = 0
    cluster.do("a", lambda raft: raft.transfer_leadership("c", cluster.now))
    cluster.run(1.0)
    assert cluster.leader.node_id == "c"
    assert transfers(cluster) == [("Transfer leadership to b (requested)", "ada")]
