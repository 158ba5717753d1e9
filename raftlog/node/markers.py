"""Keeps the data directory's markers (raft/log/markers.py) and the name of its database in line with the node."""

from pathlib import Path

from raftlog.client.own_database import is_own_database, record_own_database
from raftlog.conf import Settings
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.log.markers import ALONE, CREATED_ALONE, SEVERAL_VOTERS, mark, unmark
from raftlog.raft.log.storage import Storage


def note_database(settings: Settings) -> None:
    """Record the database of a node that has passed its start checks. Raises OSError."""
    try:
        record_own_database(settings)
    except OSError:
        if not is_own_database(settings):  # otherwise the node must start, for example to make room on a full disk
            raise


def note_first_members(storage: Storage, settings: Settings) -> None:
    """Record whether the node is about to create a cluster by itself. Call this before it starts. Raises OSError."""
    if storage.log.last_index:
        return
    if settings.members.keys() == {settings.node_id}:
        Path(storage.directory, CREATED_ALONE).touch()
        storage.filesystem.sync_directory(storage.directory)
    else:
        unmark(storage.filesystem, storage.directory, CREATED_ALONE)


def note_voters(storage: Storage, raft: Raft) -> None:
    """Record whether there are other voters. Raises OSError."""
    if raft.configuration.all_voters == {raft.node_id}:
        unmark(storage.filesystem, storage.directory, SEVERAL_VOTERS)
    else:
        mark(Path(storage.directory), SEVERAL_VOTERS)
        unmark(storage.filesystem, storage.directory, CREATED_ALONE)


def note_members(storage: Storage, raft: Raft) -> None:
    """Update the markers. Call this only while none of the node's threads runs. Raises OSError."""
    index, configuration = raft.log.configuration
    if configuration.servers:
        note_voters(storage, raft)
    # The database must also have all that former members have committed.
    if configuration.all_servers.keys() == {raft.node_id} and index <= raft.last_applied:
        mark(Path(storage.directory), ALONE)
