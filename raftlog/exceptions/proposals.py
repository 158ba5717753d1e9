"""Internal: the reasons for which a node refuses a proposal. It sends the name of the class to the client."""

from raftlog.exceptions.base import NotInLog, NotProposed, Overloaded


class NoLeader(NotProposed):
    """No leader could be reached in time, because there is no quorum or an election is in progress."""


class NotLeader(NotProposed):
    """This node is not the leader. `leader_id` is the ID of the leader, or "" if it is unknown."""

    def __init__(self, leader_id: str = "") -> None:
        self.leader_id = leader_id
        super().__init__(leader_id)

    def __str__(self) -> str:
        return f"not the leader; it is {self.leader_id}" if self.leader_id else "not the leader, and none is known"


class NodeUnavailable(NotProposed):
    """The local node cannot be reached. Check that `manage.py raft run` is running on this host."""


class NodeOfOtherDatabase(NodeUnavailable):
    """This host's node applies its log to another database than this process's, so waiting for it does not help."""


class LeaderBusy(Overloaded):
    """The leader is temporarily rejecting proposals, because its disk is full or leadership is being transferred."""


class WriteLockHeld(Overloaded):
    """A transaction or a schema change held the cluster's write lock for the whole timeout of a command."""


class ConfigurationChangeRefused(NotInLog):
    """A membership change was rejected, because it is invalid or another change came first."""
