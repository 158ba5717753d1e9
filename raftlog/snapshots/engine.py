"""What snapshots need from a database engine. Each engine's `snapshot` module implements this interface."""

from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from django.db import connections

from raftlog.apply.administration import engine_module
from raftlog.apply.transactions.write_set import UpkeepStatement
from raftlog.snapshots.file import Contents, Position, SnapshotHeader
from raftlog.snapshots.progress import Progress
from raftlog.snapshots.space import Need


class SnapshotEngine(Protocol):
    """The functions of an engine's `snapshot` module.

    `alias` is that of the replicated database. All functions raise SnapshotError and OSError.
    """

    def make(self, alias: str, path: Path, started: Callable[[Position], None], on_progress: Progress) -> Contents:
        """Copy the database into an empty file. `started` is called with the position before each attempt."""

    def install(
        self, alias: str, path: Path, header: SnapshotHeader, on_progress: Progress, *, may_move: bool = False
    ) -> Position:
        """Replace the contents of the database, and return its new position. `may_move` lets this use up the file."""

    def resume_install(self, alias: str, base_index: int) -> None:
        """Complete an install() that was interrupted after it had moved the file. Call this before the node starts."""

    def replace(
        self, alias: str, path: Path, header: SnapshotHeader, on_progress: Progress, move_aside: Callable[[], None]
    ) -> Position:
        """Install a snapshot on a host whose node is stopped. `move_aside` preserves the old database."""

    def dry_run(
        self, alias: str, path: Path, header: SnapshotHeader, on_progress: Progress, *, is_live: bool
    ) -> Position:
        """Restore the snapshot, and discard the result."""

    def make_durable(self, alias: str) -> int:
        """Sync the database, and return the applied index that would survive a power failure."""

    def estimated_size(self, alias: str) -> int: ...

    def space_to_install(self, alias: str, size: int) -> list[Need]: ...

    def vacuum(self, alias: str, on_progress: Progress) -> tuple[int, int, str]:
        """Rewrite the database compactly. Return its size in bytes before and afterwards, and why old rows remain."""

    def run_upkeep(self, alias: str, statement: UpkeepStatement, meanwhile: Callable[[], None]) -> None:
        """Run another host's ANALYZE or VACUUM. Only PostgreSQL needs this.

        `meanwhile` is called periodically, and may raise.
        """


def snapshot_engine(alias: str) -> SnapshotEngine:
    engine: SnapshotEngine = engine_module(connections[alias].vendor, "snapshot")
    return engine
