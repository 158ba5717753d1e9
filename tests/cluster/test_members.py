"""A change of the members is refused before it can do harm, and only a refusal is called one."""

import types
from unittest.mock import Mock

import pytest

from raftlog.cluster import members
from raftlog.cluster.members import ChangeUnconfirmed, Cluster
from raftlog.consensus.configuration import Configuration, Server
from raftlog.exceptions import ConfigurationChangeRefused, NodeUnavailable
from raftlog.transport.client_messages import RequestFailed


def test_a_change_after_which_no_majority_could_be_reached_is_refused():
    reached = {"a": {"connected": True}, "b": {"connected": False}, "c": {"connected": True}}
    servers = {node_id: Server(f"ws://{node_id}:1") for node_id in "abc"}
    three = Configuration("c" * 32, servers, ("a", "b", "c"))
    cluster = types.SimpleNamespace(leader_id="a", members=reached, configuration=Configuration("c" * 32))
    Cluster.refuse_impossible(cluster, three)
    with pytest.raises(ConfigurationChangeRefused, match=r"would be a, b, but b cannot be reached"):
        Cluster.refuse_impossible(cluster, three.without("c"))
    with pytest.raises(ConfigurationChangeRefused, match="would leave no voters"):
        Cluster.refuse_impossible(cluster, three.without("a").without("b").without("c"))
    cluster.configuration = three
    with pytest.raises(ConfigurationChangeRefused, match="already has voters a, b, c"):
        Cluster.refuse_impossible(cluster, three)


@pytest.mark.parametrize(
    ("error", "raised", "words"),
    [
        (NodeUnavailable("the connection was lost"), ChangeUnconfirmed, "a did not respond, but may have made"),
        (RequestFailed("change_members", "NotLeader", "not the leader"), ConfigurationChangeRefused, "a refused"),
    ],
)
def test_a_leader_without_an_answer_has_not_refused(monkeypatch, error, raised, words):
    monkeypatch.setattr(members, "fetch_status", Mock(return_value={"role": "leader", "node_id": "a"}))
    monkeypatch.setattr(members, "ask", Mock(side_effect=error))
    with pytest.raises(raised, match=words):
        Cluster(Mock(members={})).request("change_members", {})
