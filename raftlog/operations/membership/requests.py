"""The changes that only the leader can make, and their history.

A refusal is a RequestFailed that names a NotInLog, such as NotLeader or ConfigurationChangeRefused, or InvalidEntry.
"""

import msgspec

from raftlog.operations.status.sections import ConfigurationStatus
from raftlog.raft.server.node_request import Acknowledgement, NodeRequest


class StartedChange(msgspec.Struct, frozen=True):
    index: int  # of its first entry


class ChangeMembers(NodeRequest[StartedChange], frozen=True, tag="change_members"):
    """Asks the leader to begin a change of the members.

    The change continues after the answer, and the status shows its progress.
    """

    target: ConfigurationStatus
    based_on: int  # the index of the configuration from which `target` was derived
    asked_by: str = ""  # a person, for display


class AbandonChange(NodeRequest[Acknowledgement], frozen=True, tag="abandon_change"):
    asked_by: str = ""


class PastChange(msgspec.Struct, frozen=True):
    index: int  # of its first entry
    text: str
    asked_by: str  # "" if the cluster has made the change by itself, or release 0.1.0 has
    log_time: int = 0  # the entry's own time, or 0 if release 0.2.0 has made it


class PastChanges(msgspec.Struct, frozen=True):
    changes: list[PastChange]  # the newest first
    is_complete: bool  # False if there were earlier ones, or the log has been compacted


class ListPastChanges(NodeRequest[PastChanges], frozen=True, tag="past_changes"):
    """Any node answers, with the committed changes of the members that its log has."""

    limit: int


class TimeCorrection(msgspec.Struct, frozen=True):
    """The result of setting the log time back. Both values are in microseconds."""

    before: int  # the log time until then
    by: int  # 0 if that was correct


class SetTimeBack(NodeRequest[TimeCorrection], frozen=True, tag="set_time_back"):
    pass


class StartedTransfer(msgspec.Struct, frozen=True):
    to: str


class TransferLeadership(NodeRequest[StartedTransfer], frozen=True, tag="transfer"):
    to: str = ""  # a voter, by default the best successor
    asked_by: str = ""  # a person, for display
