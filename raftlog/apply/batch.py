"""The effects of one apply transaction. Runs in the apply thread."""

import itertools
from collections.abc import Iterator
from operator import attrgetter
from typing import Any, Final

import msgspec

from raftlog.apply.metadata import running_hash
from raftlog.apply.metadata.applied import Applied, write_applied
from raftlog.apply.metadata.changes import EntryChanges, FeedWriter, Group
from raftlog.apply.metadata.running_hash import Link
from raftlog.apply.metadata.sessions import Result, Sessions
from raftlog.apply.modes import Mode, RetryBatch
from raftlog.apply.transactions.fingerprint import Unhashed
from raftlog.apply.transactions.write_set import CallRecord
from raftlog.exceptions.apply import ApplyStopped
from raftlog.raft.consensus.entries import (
    CHECKSUM,
    FRAGMENT,
    NO_OP,
    OPEN_SESSION,
    TRANSACTION,
    ClientHeader,
    EntryBatch,
)
from raftlog.raft.server.ports import APPLIED, Outcome

# Entry kinds that change neither the schema nor the cluster.
SHORT: Final = frozenset({TRANSACTION, CHECKSUM, FRAGMENT, NO_OP, OPEN_SESSION})


class Entry(msgspec.Struct, frozen=True):
    """One entry of a batch, while it is applied."""

    index: int
    term: int
    log_time: int
    payload: bytes


class BatchEffects:
    """The effects of one transaction, kept until it commits. A Dispatcher fills them in; a rollback discards them."""

    def __init__(self, cursor: Any, applied: Applied, mode: Mode) -> None:
        self.mode, self.cursor = mode, cursor
        self.primary_epoch = 0  # in which this host is PostgreSQL's primary after the entries, or 0
        self.sessions = Sessions(cursor, applied.sessions)
        self.session_count = 0  # how many sessions are open; 0: no entry has opened one, so the number is unchanged
        self.before = applied  # the log position when the transaction began
        # The log position after the entries so far. Changes: advance(), the Dispatcher.
        self.applied = applied
        # One per client entry, each followed by the outcomes of its calls, in log order.
        self.outcomes: list[Outcome] = []
        # Index of an entry that runs statements, which always has a transaction of its own. 0: there is none.
        self.statement_index = 0
        # Why the next entry is not part of this transaction, or None if the whole batch is.
        self.cut: RetryBatch | ApplyStopped | None = None
        # The running hash after the entries so far, and what each of them did to the hash. Changes: extend_hash(),
        # advance().
        self.running_hash = applied.fingerprint
        self.links: list[Link] = []
        # The changes of the entries, for the change feed. Changes: changed(), feed_begins().
        self.changes: list[EntryChanges] = []
        self.unhashed: Unhashed = {}  # for the background scan
        # The change feed restarts after this index, or continues if the index is 0.
        self._feed_begins_after = 0

    def feed_begins(self, index: int) -> None:
        """Restart the change feed, because entry `index` starts a new cluster."""
        self._feed_begins_after = index
        self.changes.clear()

    def write(self, cursor: Any, versions: bytes, feed: FeedWriter) -> None:
        """Write the apply metadata and the change feed in the entries' transaction. Raises like write_applied()."""
        write_applied(cursor, self.before, self.applied, versions)
        if self._feed_begins_after:
            feed.restart(cursor, self._feed_begins_after)
        feed.write(cursor, self.applied.index, self.changes)

    def changed(self, entry: Entry, header: ClientHeader, groups: list[Group], calls: list[CallRecord]) -> None:
        """Record the changes of `entry` for the change feed, separately for each of its `calls`."""
        if not calls:
            self.changes.append(EntryChanges(entry.index, header.session, "", groups))
            return
        names = {position: call.name for position, call in enumerate(calls)}
        for position, of_call in itertools.groupby(groups, attrgetter("call")):
            self.changes.append(EntryChanges(entry.index, header.session, names.get(position, ""), list(of_call)))

    def extend_hash(self, entry: Entry, result: Result, differences: bytes) -> None:
        """Extend the running hash by `entry`."""
        essence = running_hash.essence(entry.payload[0], result.status, result.result)
        self.running_hash = running_hash.extend(self.running_hash, entry.index, result.status, essence, differences)
        self.links.append(Link(entry.index, self.running_hash, differences, result.status != APPLIED))

    def advance(self, entry: Entry) -> None:
        """Advance past `entry`."""
        cluster_id, sessions = self.applied.cluster_id, self.sessions.encoded
        position, version = (entry.index, entry.term, entry.log_time), self.applied.feature_version
        self.applied = Applied(cluster_id, *position, self.running_hash, sessions, version)


def entries(batch: EntryBatch) -> Iterator[Entry]:
    """Yield the entries of a batch."""
    index = batch.first_index
    for count, term, log_time in batch.runs:
        start = index - batch.first_index
        for payload in batch.payloads[start : start + count]:
            yield Entry(index, term, log_time, payload)
            index += 1
