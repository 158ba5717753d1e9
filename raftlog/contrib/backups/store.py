"""One cluster's backups and archive in a storage (rule: complete files). names.py describes the files.

    <cluster>/<cluster id>/backups/    the backups and all markers: a few files, which nodes list often
    <cluster>/<cluster id>/archive/    the pieces: thousands of files, which are listed only to read or prune them

A recovered or restored cluster has a new ID, and therefore its own directory. Several hosts may use a directory at once
without locking, but a BackupStore belongs to one thread.
"""

import io
import socket
from collections.abc import Callable
from typing import BinaryIO, Final, NamedTuple

from raftlog.apply.metadata.former_clusters import Origin
from raftlog.contrib.backups import names
from raftlog.contrib.backups.errors import BackupError, DamagedFile, KeyUnavailable
from raftlog.contrib.backups.names import StoredFile, StoredPiece, StoredSnapshot
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.operations.inspection.committed_log import LogPosition

COMPARED_BACKUPS: Final = 10  # the older ones were compared with the log when they were new

# Says whether an entry belongs to a log, or returns None if that is unknown.
type Contains = Callable[[LogPosition], bool | None]


class Listing(NamedTuple):
    """What the directory `backups` says about a cluster. The lists of files are in ascending order."""

    snapshots: list[StoredSnapshot]  # the complete ones
    unfinished: list[StoredSnapshot]  # still being uploaded, or interrupted
    heads: list[StoredPiece]  # complete pieces at which the archive ends: normally one
    origin: Origin | None
    gaps: dict[str, int]  # by the marker's name, the index after which the archive continues
    conflicts: list[str]  # the names of the markers

    @property
    def last(self) -> LogPosition | None:
        """The newest entry in a complete file."""
        return max((file.last for file in self.snapshots + self.heads), default=None)

    @property
    def has_open_gap(self) -> bool:
        """Whether the archive lacks entries after the newest backup, so that the present cannot be restored."""
        return bool(self.snapshots) and any(index > self.snapshots[-1].last.index for index in self.gaps.values())


class BackupStore:
    """One cluster's directory in a storage. All methods raise BackupError."""

    def __init__(self, storage: BackupStorage, cluster: str, cluster_id: str) -> None:
        self.storage = storage
        self.directory = f"{cluster}/{cluster_id}"
        self.cluster_id = cluster_id

    def path_of(self, file: StoredFile) -> str:
        return f"{self.directory}/{'archive' if isinstance(file, StoredPiece) else 'backups'}/{file.name}"

    # Reading

    def listing(self) -> Listing:
        _, found = self.storage.listdir(f"{self.directory}/backups")
        complete = {names.parse_name(match[1]) for match in map(names.COMPLETE.fullmatch, found) if match}
        snapshots = sorted(file for file in map(names.parse_name, found) if isinstance(file, StoredSnapshot))
        origin = next(filter(None, map(names.ORIGIN.fullmatch, found)), None)
        return Listing(
            snapshots=[file for file in snapshots if file in complete],
            unfinished=[file for file in snapshots if file not in complete],
            heads=sorted(file for file in complete if isinstance(file, StoredPiece)),
            origin=Origin(int(origin[1]), int(origin[2]), origin[3]) if origin else None,
            gaps={match[0]: int(match[1]) for match in map(names.GAP.fullmatch, found) if match},
            conflicts=list(filter(names.CONFLICT.fullmatch, found)),
        )

    def pieces(self) -> list[StoredPiece]:
        """List the whole archive in ascending order, including the pieces whose upload was interrupted."""
        _, found = self.storage.listdir(f"{self.directory}/archive")
        return sorted(file for file in map(names.parse_name, found) if isinstance(file, StoredPiece))

    def writer_of(self, file: StoredFile) -> str:
        """Return the name of the host that stored a backup or a head, or "" if that is unknown."""
        try:
            return self.storage.read(self._marker_path(names.completion_marker(file))).decode(errors="replace").strip()
        except DamagedFile, KeyUnavailable:
            return ""

    # Writing

    def record_origin(self, origin: Origin) -> None:
        """Store the cluster's first file, and thereby test that a restore could find the others."""
        marker = names.new_marker("origin", *origin)
        self._save_marker(marker)
        if self.listing().origin is None:
            self.delete_marker(marker)
            raise BackupError(
                f"STORAGES[{self.storage.alias!r}] saved {self._marker_path(marker)}, but its listdir() does not "
                "return that file, so a restore would find no backup. Use a storage that can list its files"
            )

    def save(self, file: StoredFile, source: BinaryIO) -> None:
        """Upload a file, and then mark it as complete. A piece thereby becomes a head."""
        self.storage.save(self.path_of(file), source)
        self._save_marker(names.completion_marker(file))

    def record_gap(self, index: int) -> None:
        self._save_marker(names.new_marker("gap", index))

    def record_conflict(self) -> str:
        """Return the name of the marker."""
        marker = names.new_marker("conflict")
        self._save_marker(marker)
        return marker

    def compare_with_log(self, contains: Contains) -> Listing:
        """Return the store's listing, after comparing its recent files with the log.

        A file that contradicts the log is recorded as a conflict (rule: one history).
        """
        listing = self.listing()
        recent = sorted(listing.snapshots, key=lambda file: file.made_at)[-COMPARED_BACKUPS:]
        if not listing.conflicts and any(contains(file.last) is False for file in recent + listing.heads):
            listing.conflicts.append(self.record_conflict())
        return listing

    def delete(self, files: list[StoredFile], listing: Listing) -> None:
        """Delete each file after its marker, so that an interruption leaves no marker without a file."""
        marked = set(listing.snapshots + listing.heads)
        for file in files:
            if file in marked:
                self.delete_marker(names.completion_marker(file))
            self.storage.delete(self.path_of(file))

    def delete_marker(self, name: str) -> None:
        self.storage.delete(self._marker_path(name))

    def _save_marker(self, name: str) -> None:
        """Save a marker file with this name.

        Only the name has a meaning, so a marker needs no key to be read, and cannot be incomplete.
        """
        self.storage.save(self._marker_path(name), io.BytesIO(f"{socket.gethostname()}\n".encode()))

    def _marker_path(self, name: str) -> str:
        return f"{self.directory}/backups/{name}"


def stores_of(storage: BackupStorage, cluster: str) -> list[BackupStore]:
    """Return the stores of all clusters of this name that have a directory in the storage. Raises BackupError."""
    return [BackupStore(storage, cluster, cluster_id) for cluster_id in storage.listdir(cluster)[0]]
