"""Reads and decodes a log for `raft log` and the admin, either through a node or from a directory without locking it.

A source may only be used by the thread that created it.
"""

import bisect
import contextlib
import itertools
import math
import os
from collections.abc import Callable, Iterator
from functools import cache
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.db import DatabaseError, connections

from raftlog.apply.batch import Entry
from raftlog.apply.batch import entries as batch_entries
from raftlog.apply.metadata.assigned_keys import read_first_keys
from raftlog.apply.metadata.rejections import Rejections, read_rejections
from raftlog.apply.port import port_of
from raftlog.apply.transactions.write_set import decode_outline
from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.operations.ask import connect, fetch_status
from raftlog.operations.divergence.table_reader import Snapshot
from raftlog.operations.inspection.entries import (
    FAILED,
    PENDING,
    REJECTED,
    SUCCEEDED,
    UNKNOWN,
    Columns,
    ColumnsOf,
    Visibility,
    describe_entry,
    describe_position,
)
from raftlog.operations.inspection.requests import ReadLog
from raftlog.raft.consensus.entries import WRITE_SET_KINDS, EntryBatch
from raftlog.raft.log.storage import open_for_reading
from raftlog.utils import clock, staleness

WINDOW: Final = 2_000  # the most entries scanned at a time, working backwards from the end
WINDOW_BYTES: Final = 8 << 20  # likewise, unless the window is a single entry
READ_BYTES: Final = 1 << 20
TIMEOUT: Final = 10.0  # seconds for one answer

type Matches = Callable[[dict[str, Any]], bool]
# A quick test of a payload, given whether its entry was rejected. The test is true for every entry that has a match.
type MayMatch = Callable[[bytes, bool], bool]
# (first index, last index) -> what a database knows about these entries of the log, or None if the database knows
# nothing.
type RejectionsOf = Callable[[int, int], Rejections | None]


class NoLog(RaftlogError):
    """This host's data directory is missing or empty, as before the first write."""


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
        excerpt = self._client.send(ReadLog(first, last), TIMEOUT)
        self.first_index, self.last_index = excerpt.first_index, excerpt.last_index
        self.commit_index = excerpt.commit_index
        return excerpt.batch

    def close(self) -> None:
        self._client.close()


# A log whose bounds are at least as recent as the last refresh(). `commit_index` is None if it is unknown.
# `read()` returns some entries from `first` up to at most `last`, or None if the log does not contain `first`.
type LogSource = DirectorySource | NodeSource


def agrees_with(source: LogSource, index: int, term: int) -> bool:
    """Return whether the log is consistent with an entry that has this index and term (Log Matching, §5.3).

    If so, all entries that the log has up to `index` belong to that entry's history. That holds trivially if the log
    begins after `index`.
    """
    if index < source.first_index:
        return True
    batch = source.read(index, index)
    return batch is not None and batch.first_index == index and batch.term_at(index) == term


def command_names(source: LogSource) -> set[str]:
    """Return the names of the commands that have a call in the log."""
    names: set[str] = set()
    first, last = source.first_index, source.last_index
    while first <= last:
        if batch := source.read(first, last):
            for payload in batch.payloads:
                if payload[0] in WRITE_SET_KINDS and (outline := decode_outline(payload)) and outline.group:
                    names.update(call.name for call in outline.group.calls)
            first = batch.last_index + 1
        elif first < source.first_index:  # the log has been compacted meanwhile
            first = source.first_index
        else:
            break
    return names


class Reader:
    """The decoded entries of one source, with their outcomes."""

    def __init__(
        self,
        source: LogSource,
        columns: ColumnsOf,
        visible: Visibility,
        rejections: RejectionsOf = lambda first, last: None,
    ) -> None:
        self.source = source
        self.rejections = rejections
        self._columns = columns
        self._visible = visible

    def entries(self, first: int, last: int) -> Iterator[dict[str, Any]]:
        """Yield the entries from `first` to `last`, in order. They may end early if the log does not hold them all."""
        for batch in self._batches(first, last):
            known = self.rejections(batch.first_index, batch.last_index)
            for entry in batch_entries(batch):
                yield from self.describe(entry, known)

    def newest(
        self,
        matches: Matches,
        first: int,
        last: int,
        limit: int,
        may_match: MayMatch = lambda payload, is_rejected: True,
        seconds: float = math.inf,
    ) -> tuple[list[dict[str, Any]], int]:
        """Return up to `limit` matching entries, newest first, and the lowest index that was searched.

        The search ends after about `seconds`, but at least one entry is read, so that every page makes progress. The
        calls of one entry are never divided between pages, so there may be a few more than `limit`.
        """
        found: list[dict[str, Any]] = []
        deadline = clock.monotonic() + seconds
        for batch in self._batches_backwards(first, last):
            known = self.rejections(batch.first_index, batch.last_index)
            reasons = known.reasons if known is not None else {}
            run_ends = list(itertools.accumulate(run.count for run in batch.runs))
            for position in reversed(range(len(batch))):
                index, payload = batch.first_index + position, batch.payloads[position]
                if may_match(payload, index in reasons):
                    run = batch.runs[bisect.bisect_right(run_ends, position)]
                    items = self.describe(Entry(index, run.term, run.log_time, payload), known)
                    found += filter(matches, reversed(items))
                    if len(found) >= limit or clock.monotonic() > deadline:
                        return found, index
            if clock.monotonic() > deadline:
                return found, batch.first_index
        return found, first

    def describe(self, entry: Entry, known: Rejections | None) -> list[dict[str, Any]]:
        """Return the items of one entry."""
        committed = self.source.commit_index
        position = describe_position(entry.index, entry.term, entry.log_time)
        position["committed"] = None if committed is None else entry.index <= committed
        first_key = known.first_keys.get(entry.index, 0) if known is not None else 0
        described = describe_entry(entry.index, entry.payload, self._columns, self._visible, first_key)
        items = [position | item for item in described]
        return [item | _outcome(item, known) for item in items] if entry.payload[0] in WRITE_SET_KINDS else items

    def _batches(self, first: int, last: int) -> Iterator[EntryBatch]:
        while first <= last and (batch := self.source.read(first, last)):
            yield batch
            first = batch.last_index + 1

    def _batches_backwards(self, first: int, last: int) -> Iterator[EntryBatch]:
        """Yield the batches between two indexes, newest first.

        The log can only be read forwards, so this reads one window of entries at a time. The window starts small, and
        grows as far as the sizes of the entries allow.
        """
        window = 1
        while last >= first:
            begin = max(first, last - window + 1)
            batches, size = [], 0
            for batch in self._batches(begin, last):
                batches.append(batch)
                size += batch.payload_bytes
                if size > WINDOW_BYTES:
                    break
            if size > WINDOW_BYTES and window > 1:
                window = max(window // 8, 1)
                continue
            yield from reversed(batches)
            fitting = WINDOW_BYTES // 2 * (last - begin + 1) // max(size, 1)
            last, window = begin - 1, min(WINDOW, window * 4, max(fitting, 1))


def _outcome(item: dict[str, Any], known: Rejections | None) -> dict[str, Any]:
    """Return the outcome of a call or a transaction, which is the one in its entry only if that has taken effect."""
    index = item["index"]
    if item["committed"] is False or (known is not None and index > known.applied_index):
        return {"outcome": PENDING}
    if known is not None and index in known.reasons:
        return {"outcome": REJECTED, "reason": known.reasons[index]}
    if "worker" in item and item["worker"]["term"] != item["term"]:  # the entry itself shows this
        return {"outcome": REJECTED, "reason": "stale group"}
    if known is not None and known.covers(index, has_calls="worker" in item):
        return {"outcome": item.get("outcome", SUCCEEDED)}
    return {"outcome": FAILED if "exception" in item else UNKNOWN}


def rejections_of(settings: Settings, source: LogSource) -> RejectionsOf:
    """Return a function that asks this host's database, unless that is unusable or has applied another log."""

    def read(first: int, last: int) -> Rejections | None:
        connection = connections[settings.database]
        try:
            port_of(connection)
            if connection.vendor == "sqlite" and not os.path.exists(connection.settings_dict["NAME"]):
                return None  # connecting would create the database
            with staleness.local_reads():
                known = read_rejections(connection, first, last)
                return known._replace(first_keys=read_first_keys(connection, first, last))
        except DatabaseError, ImproperlyConfigured, RaftlogError:  # a log can be read without its database
            return None

    if isinstance(source, DirectorySource):  # a directory does not say which of its entries are committed
        is_own = os.path.realpath(source.name) == os.path.realpath(settings.data_dir)
        known = read(0, 0) if is_own else None
        if known is None or not agrees_with(source, known.applied_index, known.applied_term):
            return lambda first, last: None
    return read


def open_source(settings: Settings, node_id: str | None, directory: str | None) -> LogSource:
    """Open the log in `directory`, or that of `node_id`, or else this host's (from disk if its node is down)."""
    if directory:
        return DirectorySource(directory)
    try:
        return NodeSource(settings, address_of(settings, node_id))
    except RaftlogError:
        if node_id:
            raise
    if not any(settings.data_dir.glob("*")):
        raise NoLog("This host has no log yet. The first write to the replicated database creates it.")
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
    """Yield a function that looks up the columns of an entry's table in this host's database."""
    errors = connections[alias].Database.Error, DatabaseError  # type: ignore[attr-defined]
    with contextlib.ExitStack() as stack:
        reader = None
        with contextlib.suppress(*errors, ImproperlyConfigured):  # a log can be read without its database
            reader = stack.enter_context(contextlib.closing(port_of(connections[alias]).table_reader()))

        @cache
        def find(table: str, digest: bytes) -> Columns | None:
            if reader is not None:  # one snapshot for all of `--follow` would hold back checkpoints and VACUUM
                with contextlib.suppress(*errors), reader.snapshot() as snapshot:
                    return _columns_in(snapshot, table, digest)
            return None

        yield find


def _columns_in(snapshot: Snapshot, table: str, digest: bytes) -> Columns | None:
    current = snapshot.table_schema(table)
    if current is not None and current.digest == digest:
        return Columns(current.columns, current.key)
    earlier = snapshot.column_names(digest)
    if earlier is None:
        return None
    present = current.columns if current is not None else ()
    # Columns are added at the end, so a name that follows a new one may have been given to another column.
    unchanged = set(itertools.takewhile(lambda name: name in earlier.names, present))
    return Columns(earlier.names, earlier.key, [name for name in earlier.names if name not in unchanged])
