"""Log compaction. Each node discards the start of its own log when the log grows too large or too old, or on request.

A log is also too large when it takes more than is still free on its disk.

The most recent entries are kept, so that a follower can catch up after a brief outage without a snapshot, but only
within the limits in bytes and age. Three kinds of entries are kept even beyond those limits:

- entries whose changes the database would lose in a power failure;
- entries that Raft needs for a follower that is pulling a snapshot;
- entries that have not been archived.

Only whole, sealed files are removed. On a quiet site the open file could take years to fill, so that file is sealed at
half the age limit. The file's newest entry is then half that age by the time the oldest one is due.
"""

import contextlib
import logging
import sys
import threading
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from raftlog.conf import Settings
from raftlog.conf.declaration import COMPACT_LOG_ENTRIES
from raftlog.exceptions.storage import LogCompacted, LogTruncated, SnapshotError
from raftlog.raft.server import snapshots
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.snapshot_status import CompactionStatus
from raftlog.snapshots.requests import CompactLog
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.snapshots")

INTERVAL: Final = 1.0  # seconds between two checks
TIME_SEARCH_BYTES: Final = 64 << 10


class LogFile(NamedTuple):
    """One file of the log."""

    first_index: int
    bytes: int
    age: float = 0.0  # of the log's oldest entry, in seconds; 0 if it has none


def why_compact(settings: Settings, files: list[LogFile], last_index: int) -> str:
    """Describe the limit that the log exceeds, or return ""."""
    size, age = sum(file.bytes for file in files), max((file.age for file in files), default=0.0)
    entries = last_index - files[0].first_index + 1 if files else 0
    if size > settings.compact_log_bytes:
        return f"{size} bytes"
    if entries > COMPACT_LOG_ENTRIES:
        return f"{entries} entries"
    return f"entries {age:.0f} s old" if age > settings.compact_log_age else ""


def keep_from(settings: Settings, files: list[LogFile], last_index: int) -> int:
    """Return the first index that the settings retain for followers that were briefly offline."""
    kept, size = last_index + 1, 0
    for file in reversed(files):
        is_enough = size >= settings.keep_log_bytes and last_index + 1 - kept >= settings.keep_log_entries
        size += file.bytes
        if is_enough or size > settings.compact_log_bytes or file.age > settings.compact_log_age:
            break
        kept = file.first_index
    return kept


@dataclass
class Compactor:
    """Compacts the log of one node. main() is the body of its thread."""

    _state: ConsensusState
    _settings: Settings
    _files: Callable[[], list[LogFile]]  # returns the log's files in order, without their ages; thread-safe
    _make_durable: Callable[[], int]  # make.make_durable() for the node's database
    _stopping: threading.Event  # ends main()
    _free_space: Callable[[], int] = lambda: sys.maxsize  # bytes, on the disk of the log
    # One callable for each other component that needs the log, such as the archive. Each returns the index after which
    # entries must be kept.
    floors: list[Callable[[], int]] = field(default_factory=list)
    _asked_to: int = 0  # the last entry that `raft compact` has asked to remove; written by its request
    # main() writes the fields below.
    _problem: str = ""  # why the last compact_if_due() failed, if so
    _kept_for: str = ""  # what made the last compact_if_due() keep more entries than the settings or the request allow
    _log_times: dict[int, int] = field(default_factory=dict)  # of the first entry of each file, by index

    def status(self) -> CompactionStatus:
        files = self._files()
        return CompactionStatus(
            log_bytes=sum(file.bytes for file in files),
            files=len(files),
            first_index=files[0].first_index if files else 0,
            problem=self._problem,
            kept_for=self._kept_for,
        )

    @CompactLog.handler
    def compact_soon(self, request: CompactLog) -> None:
        self._asked_to = max(self._asked_to, request.index)

    def main(self, set_status: Callable[[str], None]) -> None:
        """Check the log periodically until the node stops. Acquires the monitor. Raises StorageFailed."""
        while True:
            set_status("checking the size of the log")
            try:
                self.compact_if_due()
                self._problem = ""
            except (SnapshotError, OSError) as error:
                if str(error) != self._problem:
                    fields = log_fields("compaction_failed", node=self._state.raft.node_id, reason=str(error))
                    logger.warning(
                        "%s: could not compact the log: %s. "
                        "The node will retry, and the log keeps growing until this is fixed",
                        self._state.raft.node_id,
                        error,
                        extra=fields,
                    )
                self._problem = str(error)
            set_status("waiting for the log to grow")
            if self._stopping.wait(INTERVAL):
                return

    def compact_if_due(self) -> int:
        """Compact the log if that is due. Return the index of the new base, or 0 if nothing changed."""
        state, settings, store = self._state, self._settings, self._state.log_store
        asked_to = self._asked_to if self._asked_to > store.base.index else 0
        files = self._aged_files()
        newest = files[-1] if files else LogFile(store.last_index + 1, 0)
        if newest.age > settings.compact_log_age / 2 or newest.first_index <= asked_to <= store.last_index:
            snapshots.seal(state)
            files = self._aged_files()
        with state.monitor:
            raft, now = state.raft, state.monitor.monotonic()
            last_index = raft.log.stable_index
            floors = {"entries that are not applied yet": raft.last_applied}
            floors["a follower that is pulling a snapshot"] = raft.compaction_floor(now)
            awaited = [each for peer, each in raft.progress.items() if not raft.is_silent_learner(peer, now)]
            heard = [each for each in awaited if now - each.acked_at < raft.settings.catch_up_timeout]
            sent_to_all = min((each.match_index for each in heard), default=last_index)
        if (free := self._free_space()) < settings.compact_log_bytes:
            settings = replace(settings, compact_log_bytes=free)
            floors["a follower that is catching up"] = sent_to_all  # a snapshot would take even more space
        reason = why_compact(settings, files, last_index)
        wanted = keep_from(settings, files, last_index) - 1 if reason else 0
        ends = [file.first_index - 1 for file in files]
        asked_end = min((end for end in ends if end >= asked_to), default=0) if asked_to else 0
        if asked_end > wanted:  # a request, unlike a limit, is no reason to make a running follower pull a snapshot
            floors["a follower that is catching up"] = max(wanted, sent_to_all)
            reason, wanted = "on request", asked_end
        if (wanted := store.compactable_to(wanted)) <= store.base.index:
            self._kept_for = ""
            return 0
        floors["the archive"] = min((needs() for needs in self.floors), default=wanted)
        name, floor = min(floors.items(), key=lambda item: item[1])
        self._kept_for = name if floor < wanted else ""
        if (index := store.compactable_to(min(wanted, floor))) <= store.base.index:
            return 0
        # make_durable() is called last because it syncs to disk.
        base = snapshots.compact(state, min(index, self._make_durable()))
        if base:
            logger.info(
                "%s: compacted the log (%s); it now begins after entry %d",
                raft.node_id,
                reason,
                base,
                extra=log_fields("log_compacted", node=raft.node_id, index=base, reason=reason),
            )
        return base

    def _aged_files(self) -> list[LogFile]:
        store, files, times = self._state.log_store, self._files(), {}
        now = clock.wall_microseconds()
        for file in files:
            index = max(file.first_index, store.first_index)
            with contextlib.suppress(LogCompacted, LogTruncated):
                if log_time := self._log_times.get(file.first_index) or self._first_time(index):
                    times[file.first_index] = log_time
        self._log_times = times
        return [file._replace(age=(now - times.get(file.first_index, now)) / 1e6) for file in files]

    def _first_time(self, index: int) -> int:
        """Return the first log time from `index` on, or 0. A cluster's entries have none until the first proposal."""
        runs = self._state.log_store.read(index, max(index, self._state.log_store.last_index), TIME_SEARCH_BYTES).runs
        return next((run.log_time for run in runs if run.log_time), 0)
