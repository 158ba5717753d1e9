"""Finds the writes that this host has applied and a majority has rejected (rule: always a result).

A host acknowledges a write as soon as the write is applied there. If the other hosts' databases reject that entry, the
majority wins and a snapshot replaces this database. The write is saved first so that it does not vanish unnoticed.
"""

from collections.abc import Callable

from raftlog.apply.metadata.running_hash import HashHistory
from raftlog.exceptions.storage import SnapshotError
from raftlog.operations.divergence.requests import EntryResults, GetEntryResults
from raftlog.raft.server.node_request import (
    Send,
)

# Writes the entries with these indexes and the reason to a file, and reports the file. Raises OSError.
type SaveLostWrites = Callable[[list[int], str], None]


def answer_results(history: HashHistory, first_index: int) -> EntryResults:
    """Tell a peer how far this node has applied the log, and what each successful entry from `first_index` changed."""
    applied = history.last_index
    links = history.links_from(first_index)
    return EntryResults(applied, [(link.index, link.differences) for link in links if not link.has_failed])


def find_lost_writes(history: HashHistory, first_index: int, send: Send) -> list[int]:
    """Return the entries from `first_index` on that succeeded here and did not change the same rows on the peer.

    The apply thread must be stopped. Raises RaftlogError or OSError if the peer cannot answer yet.
    """
    answer = send(GetEntryResults(first_index))
    if answer.applied < history.last_index:
        raise SnapshotError(f"the peer is at entry {answer.applied}, behind this host at {history.last_index}")
    theirs = dict(answer.changes)
    return [
        link.index
        for link in history.links_from(first_index)
        if not link.has_failed and theirs.get(link.index) != link.differences
    ]
