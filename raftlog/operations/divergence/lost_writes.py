"""Finds the writes that this host has applied and a majority has rejected (rule: always a result).

A host acknowledges a write as soon as it has applied it. If the other hosts' databases reject that entry, the majority
wins and a snapshot replaces this database. The write is saved first so that it does not vanish unnoticed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

from raftlog.apply.metadata.running_hash import History, decode_differences
from raftlog.apply.transactions.write_set import row_hash
from raftlog.exceptions import SnapshotError
from raftlog.operations.divergence.differences import CHUNK, Ask, TableReader
from raftlog.raft.consensus.entries import COMMAND

RESULTS: Final = "fingerprint_results"  # name of the request that answer_results() answers

Rows = dict[str, list[dict[str, Any]]]  # table -> rows, each as column -> value
# Writes the entries with these indexes, the rows and the reason to a file, and reports it. Raises OSError.
SaveLostWrites = Callable[[list[int], Rows, str], None]


def answer_results(history: History, first_index: int) -> dict[str, Any]:
    """For a peer: how far this node has applied the log, and what each successful entry from `first_index` changed."""
    applied = history.last_index
    links = history.links_from(first_index)
    return {"applied": applied, "changes": [(link.index, link.differences) for link in links if not link.has_failed]}


def find_lost_writes(
    history: History, first_index: int, reader: TableReader, ask: Ask, read_entry: Callable[[int], bytes | None]
) -> tuple[list[int], Rows]:
    """The entries from `first_index` on that succeeded here and did not change the same rows on the peer.

    A transaction's entry contains its rows, but a command's does not. The second return value therefore holds the rows
    that the peer lacks in the tables that such commands changed. The apply thread must be stopped.

    Raises RaftlogError or OSError if the peer cannot answer yet.
    """
    answer = ask(RESULTS, {"index": first_index})
    if answer["applied"] < history.last_index:
        raise SnapshotError(f"the peer is at entry {answer['applied']}, behind this host at {history.last_index}")
    theirs = dict(answer["changes"])
    lost = [
        link
        for link in history.links_from(first_index)
        if not link.has_failed and theirs.get(link.index) != link.differences
    ]
    commands = [link for link in lost if (read_entry(link.index) or bytes([COMMAND]))[0] == COMMAND]
    tables = sorted({table for link in commands for table in decode_differences(link.differences)})
    return [link.index for link in lost], {table: list(_rows_only_here(reader, ask, table)) for table in tables}


def _rows_only_here(reader: TableReader, ask: Ask, table: str) -> Iterator[dict[str, Any]]:
    after = None
    while True:
        with reader.snapshot() as snapshot:
            if not (images := snapshot.images(table, after, None, CHUNK)):
                return
            columns, upto = snapshot.columns(table), snapshot.key_of(table, images[-1])
        theirs = {hashed for _, hashed in ask("fingerprint_hashes", {"table": table, "after": after, "upto": upto})}
        yield from (dict(zip(columns, image, strict=True)) for image in images if row_hash(image) not in theirs)
        after = upto
