"""A stand-in for the consensus module, whose role a test controls."""

from types import SimpleNamespace

from raftlog.exceptions.proposals import NotLeader
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.entries import EntryId
from raftlog.raft.consensus.settings import RaftSettings
from raftlog.raft.consensus.state import Role


class FakeRaft:
    """The part of Raft that Proposals uses."""

    node_id = "b"
    settings = RaftSettings()
    leader_epoch = 0

    def __init__(self):
        self.role, self.leader_id, self.current_term = Role.FOLLOWER, "", 1
        self.configuration = Configuration("", {n: Server("") for n in "abc"}, ("a", "b", "c"))
        self.appended, self.error = [], None
        self.log = SimpleNamespace(last_index=0)

    def propose(self, payloads, log_time, now):
        if self.error:
            raise self.error
        if self.role is not Role.LEADER:
            raise NotLeader(self.leader_id)
        self.appended.extend(payloads)
        self.log.last_index = len(self.appended)
        return EntryId(len(self.appended), self.current_term)

    def must_accept_proposals(self, now):
        self.propose([], 0, now)

    def expect_commit(self, peer, index):
        self.expected = (peer, index)

    def lead(self, term=1):
        self.role, self.leader_id, self.current_term = Role.LEADER, self.node_id, term

    def follow(self, leader_id, term):
        self.role, self.leader_id, self.current_term = Role.FOLLOWER, leader_id, term
