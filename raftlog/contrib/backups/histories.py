"""Sorts a cluster's files into histories, each of which comes from a single log (rule: one history).

There is normally one. A copy of the cluster that uses the same storage adds another, which shares the earlier files.
Names decide almost everything, so a piece is read only if another file ends in the middle of it, or if nothing else
shows that it is complete.
"""

import bisect
from collections.abc import Iterator

from raftlog.contrib.backups.archive import Keys, Piece, read_stored_piece
from raftlog.contrib.backups.errors import BackupError, DamagedFile, KeyUnavailable, UnknownFormat
from raftlog.contrib.backups.names import StoredFile, StoredPiece, StoredSnapshot
from raftlog.contrib.backups.store import BackupStore, Listing
from raftlog.operations.inspection.committed_log import LogPosition
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.utils.times import format_log_time


class StoredHistory:
    """Backups and pieces of one log, in ascending order. Pieces may overlap, or leave gaps."""

    def __init__(self, store: BackupStore) -> None:
        self.store = store
        self.snapshots: list[StoredSnapshot] = []
        self.pieces: list[StoredPiece] = []
        self.positions: dict[int, LogPosition] = {}  # by index, the entries that the files' names mention

    @property
    def files(self) -> list[StoredFile]:
        return sorted(self.pieces + self.snapshots, key=lambda file: file.last)

    @property
    def first(self) -> LogPosition:
        return self.positions[min(self.positions)]

    @property
    def last(self) -> LogPosition:
        return self.positions[max(self.positions)]

    def add(self, file: StoredFile) -> None:
        self.positions[file.last.index] = file.last
        if isinstance(file, StoredPiece):
            self.positions.setdefault(file.previous.index, file.previous)
            bisect.insort(self.pieces, file)
        else:
            bisect.insort(self.snapshots, file)

    def contains(self, position: LogPosition) -> bool | None:
        """Return whether this history has the entry, or None if no readable file has an entry at that index.

        Raises BackupError.
        """
        if position.index in self.positions:
            return self.positions[position.index] == position
        try:
            return self.read(position.index, keys=None).position_at(position.index) == position
        except DamagedFile, KeyUnavailable:
            return None

    def archived_until(self, start: LogPosition) -> LogPosition:
        """Return the last entry up to which the archive continues from `start` without a gap."""
        while piece := next(self.pieces_with(start.index + 1), None):
            start = piece.last
        return start

    def pieces_with(self, index: int) -> Iterator[StoredPiece]:
        first = bisect.bisect_left(self.pieces, index, key=lambda piece: piece.last.index)
        return (piece for piece in self.pieces[first:] if piece.previous.index < index)

    def read(self, index: int, keys: Keys) -> Piece:
        """Return an intact piece that has this entry. Raises DamagedFile, another BackupError, or WrongSignature."""
        errors: list[BackupError] = []
        for stored in self.pieces_with(index):
            try:
                return read_stored_piece(self.store, stored, keys)
            except KeyUnavailable as error:
                errors.insert(0, error)  # the key would help, even if an interrupted upload has the same entries
            except DamagedFile as error:
                errors.append(error)
        raise errors[0] if errors else DamagedFile(f"entry {index} is not in the archive {self.store.directory}")

    def entries(self, previous: LogPosition, last_index: int, keys: Keys) -> Iterator[EntryBatch]:
        """Yield the entries after `previous`, up to `last_index`. Raises the errors of read()."""
        while previous.index < last_index:
            piece = self.read(previous.index + 1, keys)
            if piece.position_at(previous.index) != previous:
                raise DamagedFile(f"the archived entries after entry {previous.index} come from another log")
            for batch in piece.batches:
                if batch.last_index > previous.index and batch.first_index <= last_index:
                    yield batch.slice(previous.index + 1, last_index)
            previous = piece.last


def find_histories(store: BackupStore, listing: Listing) -> list[StoredHistory]:
    """List the archive, and return the histories of its pieces and of the listed backups. Raises BackupError."""
    files = sorted(complete_pieces(store, listing) + listing.snapshots, key=lambda file: file.last, reverse=True)
    if not listing.conflicts and len(histories := _sort(store, files, requires_proof=False)) <= 1:
        return histories
    return _sort(store, files, requires_proof=True)


def _sort(store: BackupStore, files: list[StoredFile], *, requires_proof: bool) -> list[StoredHistory]:
    """Group the files, which begin with the newest, into histories.

    Nothing can link the files on either side of a gap in the archive, so they count as one history unless
    `requires_proof` is set.
    """
    accepted = (True,) if requires_proof else (True, None)
    histories: list[StoredHistory] = []
    for file in files:
        matching = [history for history in histories if history.contains(file.last) in accepted]
        if not matching:
            matching = [StoredHistory(store)]
            histories += matching
        for history in matching:
            history.add(file)
    return histories


def complete_pieces(store: BackupStore, listing: Listing) -> list[StoredPiece]:
    """Leave out interrupted uploads. A piece that was once complete stays, so that damage to it is reported."""
    pieces = {*store.pieces(), *listing.heads}
    confirmed = {piece.previous for piece in pieces} | {head.last for head in listing.heads}
    return [piece for piece in sorted(pieces) if piece.last in confirmed or not _is_damaged(store, piece)]


def _is_damaged(store: BackupStore, piece: StoredPiece) -> bool:
    try:
        read_stored_piece(store, piece, keys=None)
    except DamagedFile:
        return True
    except KeyUnavailable, UnknownFormat:
        pass  # whoever needs its entries gets this error again
    return False


def exclusive_files(history: StoredHistory, histories: list[StoredHistory]) -> list[StoredFile]:
    """Return the files that no other history shares. The ID of any of them names the history."""
    shared = {file for other in histories if other is not history for file in other.files}
    return [file for file in history.files if file not in shared]


def history_as_data(history: StoredHistory, histories: list[StoredHistory]) -> dict[str, str | int]:
    """Describe one of several histories, so that an operator can tell which is production's."""
    files = exclusive_files(history, histories)
    return {
        "history": files[0].id,
        "host": history.store.writer_of(files[-1]) or "unknown",
        "files": len(files),
        "last_index": history.last.index,
        "last_time": format_log_time(history.last.log_time),
    }


def describe_history(data: dict[str, str | int]) -> str:
    """Put the result of history_as_data() into one line."""
    return "{history}: up to entry {last_index} at {last_time}, last written on host {host}".format_map(data)


def history_to_restore(store: BackupStore, listing: Listing, history_id: str = "") -> StoredHistory:
    """Return the history with this ID, or else the only one. Raises BackupError.

    After a conflict, even the only one may be the copy's, if production has stored nothing since it was copied.
    """
    histories = find_histories(store, listing)
    if len(histories) == 1 and not (history_id or listing.conflicts):
        return histories[0]
    return choose_history(histories, history_id)


def choose_history(histories: list[StoredHistory], history_id: str = "") -> StoredHistory:
    """Return the history with this ID. Otherwise, raise a BackupError that lists them."""
    for history in histories:
        if any(file.id == history_id for file in exclusive_files(history, histories)):
            return history
    choices = "".join(f"\n  {describe_history(history_as_data(history, histories))}" for history in histories)
    store = histories[0].store
    if history_id:
        raise BackupError(f"{store.directory} has no history {history_id}. Choose one of these:{choices}")
    raise BackupError(
        f"This cluster has several histories, because a copy of it has also written to {store.directory}. Any of those "
        f"in the storage may be the copy's:{choices}\n"
        "To restore one, pass --history ID to `manage.py raft restore`. Once the copy has stopped, delete its files "
        f"with `manage.py raft backup --storage {store.storage.alias} --delete-history ID`."
    )
