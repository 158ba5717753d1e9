"""Deletes a cluster's old backups, and the part of its archive that only they needed."""

from raftlog.contrib.backups.histories import find_histories
from raftlog.contrib.backups.names import StoredFile
from raftlog.contrib.backups.store import BackupStore, Listing


def prune(store: BackupStore, listing: Listing, keep: int) -> list[str]:
    """Keep the newest `keep` complete backups and the archive after them. Return the names of the deleted files.

    While there are several histories, nothing is deleted, because a copy's backups would displace production's. A
    conflict that is found here is added to `listing`. Raises BackupError.
    """
    old, kept = listing.snapshots[:-keep], listing.snapshots[-keep:]
    if not old or listing.conflicts:
        return []
    oldest = kept[0]
    # Comparing a backup costs a download of one piece, and those in between were compared when they were the newest.
    if len(find_histories(store, listing._replace(snapshots=sorted({oldest, kept[-1]})))) > 1:
        listing.conflicts.append(store.record_conflict())
        return []
    pieces = {*store.pieces(), *listing.heads} - set(listing.heads[-1:])  # the leader continues from the newest head
    files: list[StoredFile] = [
        *old,
        *(snapshot for snapshot in listing.unfinished if snapshot < oldest),
        *(piece for piece in sorted(pieces) if piece.last.index <= oldest.last.index),
    ]
    store.delete(files, listing)
    for marker, index in listing.gaps.items():
        if index <= oldest.last.index:
            store.delete_marker(marker)
    return [file.name for file in files]
