"""Keeps the markers in the data directory (raft/log/markers.py) in line with the node's configuration."""

from __future__ import annotations

from pathlib import Path

from raftlog.raft.consensus.raft import Raft
from raftlog.raft.log import Storage
from raftlog.raft.log.markers import ALONE, SEVERAL_VOTERS, mark, unmark


def note_voters(storage: Storage, raft: Raft) -> None:
    """Record whether there are other voters. Raises OSError."""
    if raft.configuration.all_voters == {raft.node_id}:
        unmark(storage.filesystem, storage.directory, SEVERAL_VOTERS)
    else:
        mark(Path(storage.directory), SEVERAL_VOTERS)


def note_members(storage: Storage, raft: Raft) -> None:
    """Update both markers. Call this only while none of the node's threads runs. Raises OSError."""
    index, configuration = raft.log.configuration
    if configuration.servers:
        note_voters(storage, raft)
    # The database must also have all that former members have committed.
    if configuration.servers.keys() == {raft.node_id} and index <= raft.last_applied:
        mark(Path(storage.directory), ALONE)
