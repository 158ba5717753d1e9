"""Describes the position in the log at which a test makes a snapshot."""

from raftlog.raft.consensus.log_base import LogBase
from tests.apply.log import START


def describe(index, term):
    return LogBase(index=index, term=term, log_time=START, configuration_index=1)
