"""How a node goes on whose database was deleted, replaced or set back.

It applies again the entries that the new database lacks and the log still has. For older entries it pulls a snapshot
from a peer (pull.py), which is installed here. Meanwhile the connections of applications fail with the reason
(backends/sqlite3/file.py).
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from raftlog.consensus.raft import Raft
from raftlog.exceptions import DatabaseLost, DatabaseReplaced, SnapshotError
from raftlog.log_fields import log_fields
from raftlog.runtime import clock
from raftlog.runtime.ports import Outcome
from raftlog.snapshots.file import Progress, SnapshotHeader
from raftlog.snapshots.tally import DONE, FAILED, Tally
from raftlog.state_machine.apply import DatabaseStateMachine

logger = logging.getLogger("raftlog.snapshots")


# make.install_into() for one machine.
Install = Callable[[Path, Progress], SnapshotHeader]


class OfferedSnapshot:
    """A snapshot on its way from the thread that pulled it to the state-machine thread, which changes the fields."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.progress = (0, 0)  # bytes: done, total
        self.is_over = threading.Event()
        # Why it could not be installed; "": it was. It counts once `is_over` is set.
        self.failure = "the installation was broken off"


@dataclass
class Healing:
    """Implements runtime.ports.MaintenanceHooks. The state-machine thread calls everything but offer() and edits()."""

    _machine: DatabaseStateMachine
    _install: Install
    _raft: Raft
    # These two raise where the database that is there now must not be used.
    _refuse_unreplicated: Callable[[], None]
    _check_position: Callable[[], None]
    _find_edits: Callable[[], str]  # reads every table, and returns what something else than the log has written
    _tally: Tally
    # No lock is needed below, since each change is one assignment.
    # Counts the databases that were there. Changes: the state-machine thread.
    _generation: int = 0
    # (the generation at which _find_edits() began, its result); -1: it has not run. Changes: edits().
    _edits: tuple[int, str] = (-1, "")
    # The snapshot to install next. The pull thread sets it, and waits until the state-machine thread has taken it.
    _snapshot: OfferedSnapshot | None = None

    def offer(self, path: Path) -> OfferedSnapshot:
        """Let this snapshot be installed. The log must already go on after it.

        Any thread. The caller wakes the state-machine thread.
        """
        self._snapshot = OfferedSnapshot(path)
        return self._snapshot

    def edits(self, *, anew: bool = False) -> str:
        """Rows that something else than the log has written, and that no snapshot may replace; "": none.

        Reads every table, once for each database, or `anew` (rule: unreplicated rows). Any one thread.
        """
        if anew:
            self._edits = (-1, "")
        while (found := self._edits)[0] != self._generation:
            self._edits = (self._generation, self._find_edits() if self._machine.last_applied else "")
        return found[1]

    def notice_other_writers(self) -> None:
        self._machine.notice_other_writers()

    def recover(self, error: DatabaseReplaced) -> int:
        """See ports.MaintenanceHooks.

        Raises:
            DatabaseLost, ApplyStopped: nobody has the entries that the database lacks, or it cannot be used.
            IdentityMismatch: the database belongs to another cluster.
            DatabaseNotAdopted: the database was never replicated.
        """
        machine, before = self._machine, self._machine.last_applied
        self._refuse_unreplicated()
        machine.reopen()
        self._generation += 1
        self._check_position()
        refuse_lost(self._raft, machine.last_applied)
        logger.warning(
            "%s: the database had applied entry %d, and the one that is there now %d; it is brought up to date (%s)",
            self._raft.node_id,
            before,
            machine.last_applied,
            error,
            extra=log_fields("database_behind", node=self._raft.node_id, index=machine.last_applied, reason=str(error)),
        )
        return min(machine.last_applied, self._raft.log.last_index)  # a log that recovers may be behind

    def caught_up(self) -> None:
        self._machine.caught_up()

    @property
    def has_snapshot(self) -> bool:
        return self._snapshot is not None

    def install(self, keys: list[bytes]) -> tuple[int, list[Outcome]]:
        """See ports.MaintenanceHooks."""
        snapshot, self._snapshot = self._snapshot, None
        if snapshot is None:
            return 0, []

        def on_progress(done: int, total: int) -> None:
            snapshot.progress = (done, total)

        began = clock.monotonic()
        try:
            size = snapshot.path.stat().st_size
            header = self._install(snapshot.path, on_progress)
            snapshot.failure = ""
        except (SnapshotError, OSError) as error:
            logger.error(
                "%s: the snapshot could not be installed: %s. The node tries again",
                self._raft.node_id,
                error,
                extra=log_fields("snapshot_failed", node=self._raft.node_id, reason=str(error)),
            )
            snapshot.failure = str(error)
            self._tally.ended("install", FAILED, clock.monotonic() - began)
            return 0, []
        finally:
            snapshot.is_over.set()
        self._generation += 1
        self._tally.ended("install", DONE, clock.monotonic() - began, size)
        logger.warning(
            "%s: the database is now a snapshot at entry %d, with %d rows",
            self._raft.node_id,
            header.index,
            header.total_rows,
            extra=log_fields("snapshot_installed", node=self._raft.node_id, index=header.index),
        )
        return header.index, self._machine.outcomes(keys)


def refuse_lost(raft: Raft, last_applied: int) -> None:
    """Raises DatabaseLost if the database lacks entries that neither this log nor another member has."""
    if last_applied < raft.log.base.index and set(raft.configuration.servers) <= {raft.node_id}:
        raise DatabaseLost(
            f"the database has applied entry {last_applied}, the log begins after entry {raft.log.base.index}, and "
            "no other member has the entries between. Put back the database that belongs to this log, or a newer copy "
            "of it. Or make a new cluster out of a backup: manage.py raft restore"
        )
