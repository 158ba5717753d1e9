"""Reads and decodes a log for `raft log` and the admin, either through a node or from a directory without locking it.

A source may only be used by the thread that created it.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import sys
from collections.abc import Callable, Iterator
from functools import cache
from operator import itemgetter
from typing import Any, Final

import msgspec
from django.core.exceptions import ImproperlyConfigured
from django.db import DatabaseError, connections

from raftlog.apply.port import port_of
from raftlog.conf import Settings
from raftlog.exceptions import NodeUnavailable, RaftlogError
from raftlog.operations.ask import connect, fetch_status
from raftlog.operations.inspection.entries import Columns, ColumnsOf, Visibility, describe
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.raft.log import open_for_reading

WINDOW: Final = 2_000  # the most entries scanned at a time, working backwards from the end
READ_BYTES: Final = 1 << 20
TIMEOUT: Final = 10.0  # seconds for one answer

Matches = Callable[[dict[str, Any]], bool]


class DirectorySource:
    """A data directory, which a running node may be using, or a copy of one. Raises StorageError, OSError."""

    commit_index: int | None = None  # always None, because the commit index is not stored on disk

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.name = os.fspath(path)
        self._open()

    def _open(self) -> None:
        self._log = open_for_reading(self.name)
        self.first_index, self.last_index = self._log.first_index, self._log.last_index

    def refresh(self) -> None:
        self._log.close()
        self._open()

    def read(self, first: int, last: int) -> EntryBatch | None:
        if not self.first_index <= first <= self.last_index:
            return None
        return self._log.read(first, min(last, self.last_index), READ_BYTES)

    def close(self) -> None:
        self._log.close()


class NodeSource:
    """A running node. Raises NodeUnavailable, RequestFailed."""

    def __init__(self, settings: Settings, address: str | None = None) -> None:
        self.name = address or "this host's node"
        self._client = connect(settings, address)
        # These three come from the node's latest response, and are set by read().
        self.first_index = self.last_index = 0
        self.commit_index: int | None = 0
        try:
            self.refresh()
        except RaftlogError:
            self._client.close()
            raise

    def refresh(self) -> None:
        self.read(1, -1)  # reads no entries, but every response includes the bounds

    def read(self, first: int, last: int) -> EntryBatch | None:
        answer = self._client.request("log_read", {"first": first, "last": last}, timeout=TIMEOUT)
        self.first_index, self.last_index = answer["first_index"], answer["last_index"]
        self.commit_index = answer["commit_index"]
        return msgspec.convert(answer["batch"], EntryBatch) if answer["batch"] is not None else None

    def close(self) -> None:
        self._client.close()


# A log whose bounds are at least as recent as the last refresh(). `commit_index` is None if it is unknown.
# `read()` returns some entries from `first` up to at most `last`, or None if the log does not contain `first`.
LogSource = DirectorySource | NodeSource


class Reader:
    """The decoded entries of one source."""

    def __init__(self, source: LogSource, columns: ColumnsOf, visible: Visibility) -> None:
        self.source = source
        self._columns = columns
        self._visible = visible

    def entries(self, first: int, last: int) -> Iterator[dict[str, Any]]:
        """The entries from `first` to `last`, in order. They may end early if the log does not hold them all."""
        index = first
        while index <= last:
            batch = self.source.read(index, last)
            if batch is None or not len(batch):
                return
            committed = self.source.commit_index
            for entry in describe(batch, self._columns, self._visible):
                entry["committed"] = None if committed is None else entry["index"] <= committed
                yield entry
            index = batch.last_index + 1

    def newest(
        self, matches: Matches, first: int, last: int, limit: int, max_bytes: int = sys.maxsize
    ) -> tuple[list[dict[str, Any]], int]:
        """Return up to `limit` matching entries, newest first, and the lowest index that was searched.

        A window is read from its oldest entry, so it starts small and grows as entry sizes allow. One that turns out
        too large is retried in smaller pieces. At least one entry is read, so that every page makes progress. The calls
        of one entry are never divided between pages, so there may be a few more than `limit`.
        """
        found: list[dict[str, Any]] = []
        window, left = 1, max_bytes
        while last >= first and left > 0:
            begin = max(first, last - window + 1)
            entries, size = [], 0
            for entry in self.entries(begin, last):
                entries.append(entry)
                size += entry["bytes"]
                if size > left and window > 1:
                    break
            if size > left and window > 1:
                window = max(window // 8, 1)
                continue
            for index, items in itertools.groupby(filter(matches, reversed(entries)), itemgetter("index")):
                found += items
                if len(found) >= limit:
                    return found, index
            left -= size
            last = begin - 1
            window = min(WINDOW, window * 4, max(1, left * len(entries) // max(size, 1)))
        return found, last + 1


def open_source(settings: Settings, node_id: str | None, directory: str | None) -> LogSource:
    """Open the log in `directory`, or that of `node_id`, or else this host's (from disk if its node is down)."""
    if directory:
        return DirectorySource(directory)
    try:
        return NodeSource(settings, address_of(settings, node_id))
    except RaftlogError:
        if node_id:
            raise
        return DirectorySource(settings.data_dir)


def address_of(settings: Settings, node_id: str | None) -> str | None:
    """Return a member's address, or None for this host. Members that are not in MEMBERS are looked up in the node."""
    if node_id in (None, settings.node_id):
        return None
    if node_id in settings.members:
        return settings.members[node_id]
    members = fetch_status(settings).members
    if node_id not in members:
        raise NodeUnavailable(f"{node_id} is not a member. Choose one of {', '.join(members)}.")
    return members[node_id].address


@contextlib.contextmanager
def columns_of(alias: str) -> Iterator[ColumnsOf]:
    """Yield a function that looks up a table's current columns in this host's database."""
    errors = connections[alias].Database.Error, DatabaseError  # type: ignore[attr-defined]
    with contextlib.ExitStack() as stack:
        reader = None
        with contextlib.suppress(*errors, ImproperlyConfigured):  # a log can be read without its database
            reader = stack.enter_context(contextlib.closing(port_of(connections[alias]).table_reader()))

        @cache
        def find(table: str, digest: bytes) -> Columns | None:
            table_schema = None
            if reader is not None:  # one snapshot for all of `--follow` would hold back checkpoints and VACUUM
                with contextlib.suppress(*errors), reader.snapshot() as snapshot:
                    table_schema = snapshot.table_schema(table)
            return (
                Columns(table_schema.columns, table_schema.key)
                if table_schema is not None and table_schema.digest == digest
                else None
            )

        yield find
