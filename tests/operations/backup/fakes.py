"""Stand-ins for the parts of a node that scheduled backups use."""

from raftlog.raft.consensus.configuration import Configuration
from raftlog.raft.consensus.state import Role
from raftlog.raft.server.monitor import Monitor

CLUSTER_ID = "c" * 32


class Raft:
    """The attributes of a node's core that BackupSchedule reads."""

    def __init__(self, log):
        self.log = self
        self.store = log
        self.role = Role.LEADER
        self.configuration = Configuration(CLUSTER_ID)

    @property
    def commit_index(self):
        return self.store.last_index

    def term_at(self, index):
        return 0 if index == 0 else self.store.read(index, index, 1).last_term if index > self.store.base.index else 7


class Service:
    def __init__(self, log):
        self.state = self
        self.monitor = Monitor()
        self.raft = Raft(log)
