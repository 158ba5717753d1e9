"""When a leader raises the feature version (rule: feature version)."""

from types import SimpleNamespace

import pytest

from raftlog.apply import features
from raftlog.node.features import Features
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.transport.handshake import PEER, RemoteHello


class Leader:
    """The voter a leads the voter b and the learner c. All support version 3, and the cluster has version 1."""

    def __init__(self):
        self.appended = []
        self.raft = SimpleNamespace(
            node_id="a",
            current_term=1,
            leadership=SimpleNamespace(transfer_to=""),
            ineligible="",
            configuration=Configuration("", {n: Server("", f"disk-{n}") for n in "abc"}, ("a", "b"), learners=("c",)),
            configuration_index=1,
            commit_index=1,
            is_silent_learner=lambda node_id, now: False,
            append_own=self.appended.extend,
        )
        self.peers = {n: SimpleNamespace(connected=True) for n in "bc"}
        service = SimpleNamespace(state=self, peers=self.peers, died=None)
        self.component = Features(service, SimpleNamespace(feature_version=1))
        self.hear("b", 3)
        self.hear("c", 3)

    def hear(self, node_id, version, incarnation=""):
        hello = RemoteHello(node_id, PEER, 1, "", incarnation or f"disk-{node_id}", feature_version=version)
        self.component.hear(hello)

    def check(self):
        self.component._raise(self.raft, 0.0)
        return list(map(features.decode, self.appended))


@pytest.fixture
def leader(monkeypatch):
    monkeypatch.setattr(features, "SUPPORTED", 3)
    return Leader()


def test_it_rises_once_to_the_lowest_version_among_the_members(leader):
    leader.hear("c", 2)
    assert leader.check() == leader.check() == [2]
    leader.hear("b", 4)
    leader.hear("c", 4)
    assert leader.check() == [2, 3]
    leader.raft.current_term = 3  # the entry may have been overwritten in between
    assert leader.check() == [2, 3, 3]


REASONS = {
    "an old voter": lambda leader: leader.hear("b", 1),
    "an old learner": lambda leader: leader.hear("c", 1),
    "a member that is down, and may return with older code": lambda leader: setattr(leader.peers["c"], "connected", 0),
    "a member without a connection yet": lambda leader: leader.peers.pop("c"),
    "another node at a member's address": lambda leader: leader.hear("c", 3, "another disk"),
    "an uncommitted configuration": lambda leader: setattr(leader.raft, "configuration_index", 2),
    "a transfer of leadership": lambda leader: setattr(leader.raft.leadership, "transfer_to", "b"),
    "lost leadership": lambda leader: setattr(leader.raft, "leadership", None),
}


@pytest.mark.parametrize("reason", REASONS)
def test_it_is_held_back_by(leader, reason):
    REASONS[reason](leader)
    assert leader.check() == []


def test_an_old_temporary_learner_holds_it_back_only_while_it_responds(leader):
    leader.raft.configuration.temporary_learners["x"] = Server("", "disk-x")
    leader.peers["x"] = SimpleNamespace(connected=True)
    leader.hear("x", 1)
    assert leader.check() == []
    leader.raft.is_silent_learner = lambda node_id, now: node_id == "x"
    assert leader.check() == [3]
