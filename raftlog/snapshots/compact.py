"""Log compaction. Each node discards the start of its own log when the log grows too large or too old.

Three kinds of entries are kept:

- those whose changes the database would lose in a power failure;
- those that Raft needs for a follower that is pulling a snapshot;
- the most recent ones, so that a follower can catch up after a brief outage without a snapshot.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from raftlog.conf import Settings
from raftlog.exceptions import LogCompacted, LogTruncated, SnapshotError
from raftlog.log_fields import log_fields
from raftlog.runtime import clock, snapshots
from raftlog.runtime.consensus_state import ConsensusState

logger = logging.getLogger("raftlog.snapshots")

INTERVAL: Final = 1.0  # seconds between two checks


class LogFile(NamedTuple):
    """One file of the log."""

    first_index: int
    bytes: int


def why_compact(settings: Settings, files: list[LogFile], last_index: int, age: float) -> str:
    """Describe the limit that the log exceeds, or return "". `age` is that of the oldest entry, in seconds."""
    size = sum(file.bytes for file in files)
    entries = last_index - files[0].first_index + 1 if files else 0
    if size > settings.compact_log_bytes:
        return f"{size} bytes"
    if entries > settings.compact_log_entries:
        return f"{entries} entries"
    return f"entries {age:.0f} s old" if entries and age > settings.compact_log_age else ""


def keep_from(settings: Settings, files: list[LogFile], last_index: int) -> int:
    """Return the first index that the settings retain for followers that were briefly offline."""
    kept, size = last_index + 1, 0
    for file in reversed(files):
        if size >= settings.keep_log_bytes:
            break
        kept, size = file.first_index, size + file.bytes
    return max(1, min(kept, last_index + 1 - settings.keep_log_entries))


@dataclass
class Compactor:
    """Compacts the log of one node. main() is the body of its thread."""

    _state: ConsensusState
    _settings: Settings
    _files: Callable[[], list[LogFile]]  # returns the log's files in order; thread-safe
    _make_durable: Callable[[], int]  # make.make_durable() for the node's database
    _stopping: threading.Event  # ends main()
    # One callable for each other component that needs the log, such as the archive. It returns the index after which
    # entries must be kept. The node adds these before main() starts.
    floors: list[Callable[[], int]] = field(default_factory=list)
    _problem: str = ""  # why the last look() failed, if it did; written by main()

    def status(self) -> dict[str, Any]:
        files = self._files()
        return {"log_bytes": sum(file.bytes for file in files), "files": len(files), "problem": self._problem}

    def main(self, set_status: Callable[[str], None]) -> None:
        """Check the log periodically until the node stops. Acquires the monitor. Raises StorageFailed."""
        while True:
            set_status("checking the size of the log")
            try:
                self.look()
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

    def look(self) -> int:
        """Compact the log if it exceeds a limit. Return the index of the new base, or 0 if nothing changed."""
        files = self._files()
        with self._state.monitor:
            last_index = self._state.raft.log.stable_index
            floor = self._state.raft.compaction_floor(self._state.monitor.monotonic())
        reason = why_compact(self._settings, files, last_index, self._age())
        if not reason:
            return 0
        kept_after = [needs() for needs in self.floors]
        index = min(floor, keep_from(self._settings, files, last_index) - 1, *kept_after)
        index = self._state.log_store.compactable_to(index)
        if index <= self._state.log_store.base.index:
            return 0
        # make_durable() is called last because it syncs to disk.
        base = snapshots.compact(self._state, min(index, self._make_durable()))
        if base:
            logger.info(
                "%s: compacted the log (%s); it now begins after entry %d",
                self._state.raft.node_id,
                reason,
                base,
                extra=log_fields("log_compacted", node=self._state.raft.node_id, index=base, reason=reason),
            )
        return base

    def _age(self) -> float:
        """Return the age of the oldest entry in seconds, or 0 if the log is empty."""
        store = self._state.log_store
        first_index = store.first_index
        if first_index > store.last_index:
            return 0.0
        try:
            log_time = store.read(first_index, first_index, 1).runs[0].log_time
        except (LogCompacted, LogTruncated):
            return 0.0
        return (clock.wall_microseconds() - log_time) / 1e6
