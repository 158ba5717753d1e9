"""Reads the applied entries that are still kept: from this host's log, and before that from the archive."""

import bisect
import datetime
from collections.abc import Iterator
from typing import Final, Protocol

from raftlog.conf import Settings
from raftlog.exceptions import HistoryUnavailable
from raftlog.operations.inspection.read_log import LogSource, agrees_with
from raftlog.parts import ExtensionPoint
from raftlog.raft.consensus.entries import FIRST_WRITE, EntryBatch
from raftlog.utils import clock

WRITE_TIMEOUT: Final = 2.0  # seconds for the log's file to get an entry that this host has applied
POLL_INTERVAL: Final = 0.02


class Archive(Protocol):
    """Entries from before the log's first, which an optional part supplies (parts.py)."""

    def first_index(self, end: int) -> int:
        """Return the oldest index from which the archive has all entries before `end`, or else `end`."""

    def read(self, index: int) -> list[EntryBatch]:
        """Return consecutive batches, one of which has this entry, or none if the archive lacks it."""

    def close(self) -> None: ...


class HistoryModule(Protocol):
    def open_archive(
        self, settings: Settings, source: LogSource, limits: dict[str, int], last_index: int
    ) -> Archive: ...


PART_HISTORY: Final = ExtensionPoint[HistoryModule]("history")


class KeptEntries:
    """The entries up to `last_index`, which this host's database has applied. Only one thread may use this.

    `archives` has the ID of each cluster whose archive is read, with the last index to take from that archive,
    the oldest cluster first (rule: former clusters).

    The methods raise HistoryUnavailable, the errors of the source, RecoveryError and WrongSignature.
    """

    def __init__(
        self, settings: Settings, source: LogSource, archives: dict[str, int], last_index: int, last_term: int
    ) -> None:
        self.last_index = last_index
        self._source = source
        self._batches: list[EntryBatch] = []  # that were read from the archive last
        self._wait_for_log(last_term)
        suppliers = PART_HISTORY.modules(settings)
        opened = (module.open_archive(settings, source, archives, last_index) for module in suppliers)
        self._archive: Archive | None = next(opened, None)

    def close(self) -> None:
        if self._archive is not None:
            self._archive.close()

    def _wait_for_log(self, last_term: int) -> None:
        """Wait until this host's log has the last entry that its database has applied. Raises HistoryUnavailable.

        An entry may be applied before it is on this host's disk, which may then still have a deposed leader's entry at
        that index.
        """
        deadline = clock.monotonic() + WRITE_TIMEOUT
        while not agrees_with(self._source, self.last_index, last_term):
            if clock.monotonic() >= deadline:
                raise HistoryUnavailable(
                    f"this host's database has applied entry {self.last_index} of term {last_term}, which its log "
                    "lacks. Start `manage.py raft run` on this host, and try again once it has caught up"
                )
            clock.sleep(POLL_INTERVAL)
            self._source.refresh()

    def batches(self, first: int, last: int) -> Iterator[EntryBatch]:
        """Yield all entries from `first` to `last`."""
        while first <= last:
            batch = self._read(first, last)
            yield batch
            first = batch.last_index + 1

    def _read(self, first: int, last: int) -> EntryBatch:
        if first >= self._source.first_index:
            batch = self._source.read(first, last)
            if batch and batch.first_index == first:  # otherwise the log has just been compacted
                return batch
        if not any(batch.first_index <= first <= batch.last_index for batch in self._batches):
            self._batches = self._read_archived(first)
        return next(batch for batch in self._batches if first <= batch.last_index).slice(first, last)

    def first_index(self) -> int:
        """Return the oldest index from which all entries are kept."""
        first = self._source.first_index
        return max(self._archive.first_index(first) if self._archive else first, FIRST_WRITE)

    def index_at(self, moment: datetime.datetime) -> int:
        """Return the index of the first entry at or after `moment`, or the next index if there is none."""
        log_time = round(moment.timestamp() * 1_000_000)
        first = max(self._source.first_index, FIRST_WRITE)
        if first > FIRST_WRITE and not self._is_before(first, log_time):
            first = self.first_index()
            if first > FIRST_WRITE and not self._is_before(first, log_time):
                raise self._not_kept(f"the entries since {moment.isoformat()} are")
        indices = range(first, self.last_index + 1)
        return first + bisect.bisect_left(indices, True, key=lambda index: not self._is_before(index, log_time))

    def _is_before(self, index: int, log_time: int) -> bool:
        return index <= self.last_index and self._read(index, index).log_time_at(index) < log_time

    def _not_kept(self, what: str) -> HistoryUnavailable:
        first = self.first_index()
        return HistoryUnavailable(
            f"{what} no longer kept: the log and the archive have all entries from {first} on. Pass since=None to "
            "start there. To keep more in future, raise RAFTLOG['COMPACT_LOG_AGE'], or set ARCHIVE_INTERVAL and "
            "BACKUP_KEEP"
        )

    def _read_archived(self, index: int) -> list[EntryBatch]:
        if self._archive is None or not (batches := self._archive.read(index)):
            raise self._not_kept(f"entry {index} is")
        return batches
