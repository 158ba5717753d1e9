"""Recovery of a node whose database was deleted, replaced or reverted to an older state.

The node reapplies the missing entries that are still in its log. If the node needs older ones, it pulls a snapshot from
a peer (pull.py), which is installed here. In the meantime, application connections fail with an error that explains why
(backends/sqlite3/connection/file.py).
"""

import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from raftlog.apply.state_machine import DatabaseStateMachine
from raftlog.exceptions.apply import ApplyStopped, DatabaseReplaced
from raftlog.exceptions.storage import SnapshotError
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.server.ports import MaintenanceHooks, OnApplied
from raftlog.snapshots.file import SnapshotHeader
from raftlog.snapshots.progress import Progress
from raftlog.snapshots.tally import DONE, FAILED, Tally
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.snapshots")


# make.install_into(), bound to one state machine.
type Install = Callable[[Path, Progress], SnapshotHeader]


class OfferedSnapshot:
    """A snapshot handed from the pull thread to the state-machine thread, which updates the fields."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.progress = (0, 0)  # bytes: done, total
        self.is_over = threading.Event()
        # Why the installation failed, or "" on success. Valid once `is_over` is set.
        self.failure = "the installation was interrupted"


@dataclass
class Healing(MaintenanceHooks):
    """Reopens a database that was replaced, and installs the snapshots that the pull thread offers.

    The state-machine thread calls everything but offer() and edits().
    """

    _machine: DatabaseStateMachine
    _install: Install
    _raft: Raft
    # These two raise if the current database must not be used.
    _refuse_unreplicated: Callable[[], None]
    _check_position: Callable[[], None]
    _find_edits: Callable[[], str]  # scans every table and describes changes that did not come from the log
    _tally: Tally
    # The fields below need no lock because each update is a single assignment.
    # Incremented by the state-machine thread whenever the database is replaced.
    _generation: int = 0
    # The generation at which _find_edits() started (-1 if it has not run), and its result. Written by edits().
    _edits: tuple[int, str] = (-1, "")
    # The snapshot to install next. The pull thread sets this, and waits until the state-machine thread has taken the
    # snapshot.
    _snapshot: OfferedSnapshot | None = None

    def offer(self, path: Path) -> OfferedSnapshot:
        """Queue a snapshot for installation. The log must already continue from the snapshot's index.

        Can be called from any thread. The caller must wake the state-machine thread.
        """
        self._snapshot = OfferedSnapshot(path)
        return self._snapshot

    def edits(self, *, rescan: bool = False) -> str:
        """Describe rows that did not come from the log, or return "". A snapshot must not overwrite such rows.

        Scans every table once per database, or again if `rescan` is true (rule: unreplicated rows). Only one thread
        may call this.
        """
        if rescan:
            self._edits = (-1, "")
        while (found := self._edits)[0] != self._generation:
            self._edits = (self._generation, self._find_edits() if self._machine.last_applied else "")
        return found[1]

    def notice_other_writers(self) -> None:
        self._machine.notice_other_writers()

    def recover(self, error: DatabaseReplaced) -> int:
        """Reopen the replaced database, and return the index of the last entry applied to it (ports.MaintenanceHooks).

        Raises:
            ApplyStopped: no node has the missing entries, or the database is unusable.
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
            "%s: the database was at entry %d but has been replaced by one at entry %d; bringing it up to date (%s)",
            self._raft.node_id,
            before,
            machine.last_applied,
            error,
            extra=log_fields("database_behind", node=self._raft.node_id, index=machine.last_applied, reason=str(error)),
        )
        return min(machine.last_applied, self._raft.log.last_index)  # a recovering log may be behind

    def caught_up(self) -> None:
        self._machine.caught_up()

    @property
    def has_snapshot(self) -> bool:
        return self._snapshot is not None

    def install(self, keys: list[bytes], on_installed: OnApplied) -> bool:
        """Install the snapshot that was offered, and return whether that succeeded (ports.MaintenanceHooks)."""
        snapshot, self._snapshot = self._snapshot, None
        if snapshot is None:
            return False
        try:
            index = self._replace_database(snapshot)
            if index:
                on_installed(index, self._machine.outcomes(keys))
        finally:
            # Raft needs a snapshot until on_installed() has run. Woken any earlier, the pull thread would pull another.
            snapshot.is_over.set()
        return bool(index)

    def _replace_database(self, snapshot: OfferedSnapshot) -> int:
        """Return the database's new index, or 0 after a failure, which is then logged and recorded in `snapshot`.

        Raises DatabaseReplaced if the database was deleted or reverted during the installation.
        """

        def on_progress(done: int, total: int) -> None:
            snapshot.progress = (done, total)

        began = clock.monotonic()
        try:
            size = snapshot.path.stat().st_size
            header = self._install(snapshot.path, on_progress)
        except (SnapshotError, OSError) as error:
            logger.error(
                "%s: the snapshot could not be installed: %s. The node will retry",
                self._raft.node_id,
                error,
                extra=log_fields("snapshot_failed", node=self._raft.node_id, reason=str(error)),
            )
            snapshot.failure = str(error)
            self._tally.ended("install", FAILED, clock.monotonic() - began)
            return 0
        if self._machine.last_applied < header.index:  # the snapshot went into a file that is no longer the database
            snapshot.failure = "the database was deleted or replaced during the installation"
            self._tally.ended("install", FAILED, clock.monotonic() - began)
            raise DatabaseReplaced(snapshot.failure)
        snapshot.failure = ""
        self._generation += 1
        self._tally.ended("install", DONE, clock.monotonic() - began, size)
        logger.warning(
            "%s: replaced the database with a snapshot at entry %d (%d rows)",
            self._raft.node_id,
            header.index,
            header.total_rows,
            extra=log_fields("snapshot_installed", node=self._raft.node_id, index=header.index),
        )
        return header.index


def refuse_lost(raft: Raft, last_applied: int) -> None:
    """Raise ApplyStopped if the database lacks entries that neither this log nor another member has."""
    if last_applied < raft.log.base.index and set(raft.configuration.servers) <= {raft.node_id}:
        raise ApplyStopped(
            f"the database has applied entry {last_applied}, the log begins after entry {raft.log.base.index}, and "
            "no other member has the entries in between. Put back the database that belongs to this log, or a newer "
            "copy of it. Alternatively, create a new cluster from a backup with `manage.py raft restore`"
        )
