"""Raft messages for the tests of connections between peers."""

from raftlog.raft.consensus.entries import EntryBatch, Run
from raftlog.raft.consensus.messages import AppendEntries


def append(size: int) -> AppendEntries:
    batch = EntryBatch(1, [Run(1, 1, 0)], [b"\3" + bytes(size - 1)])
    return AppendEntries(1, "a", "b", 0, 0, batch, 0, 0, "")
