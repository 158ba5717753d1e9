"""Archive files ("pieces") of committed entries, written by archiver.py and read by `raft restore` and `history()`.

    magic (8), CRC32 of the rest (4, little-endian), signature of the Piece (32), Piece in msgpack

A piece is either read in full or rejected. It records the position of the entry before its first one, which proves that
it follows a given piece or backup. The functions are stateless and run on the caller's thread.
"""

import io
from collections.abc import Sequence
from typing import Annotated, BinaryIO, Final
from zlib import crc32

import msgspec

from raftlog.contrib.backups.errors import DamagedFile, UnknownFormat
from raftlog.contrib.backups.names import StoredPiece, new_id
from raftlog.contrib.backups.store import BackupStore
from raftlog.exceptions.consensus import InvalidEntry
from raftlog.operations.inspection.committed_log import LogPosition
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.snapshots.signing import SIGNATURE_BYTES, check_signed, signature

MAGIC: Final = b"RLPIECE\n"

type Keys = Sequence[bytes] | None  # one of these keys must have signed a file; None skips the check


class Piece(msgspec.Struct, frozen=True):
    """The entries of one file. Its `batches` are contiguous, and begin after the entry `previous`."""

    cluster_id: str
    previous: LogPosition
    batches: Annotated[list[EntryBatch], msgspec.Meta(min_length=1)]

    @property
    def last(self) -> LogPosition:
        return self.position_at(self.batches[-1].last_index)

    def position_at(self, index: int) -> LogPosition:
        """Return the position of the entry at `index`, which must be in this piece or be the entry just before it."""
        if index == self.previous.index:
            return self.previous
        return LogPosition.in_batch(next(batch for batch in self.batches if index <= batch.last_index), index)


def write_piece(file: BinaryIO, piece: Piece, key: bytes) -> None:
    data = msgspec.msgpack.encode(piece)
    signed = signature(key, data)
    file.write(MAGIC + crc32(data, crc32(signed)).to_bytes(4, "little") + signed)
    file.write(data)


def read_piece(file: BinaryIO, name: str, keys: Keys) -> Piece:
    """Read and validate a piece, and check its signature unless `keys` is None.

    Raises DamagedFile, another BackupError, or WrongSignature.
    """
    if file.read(len(MAGIC)) != MAGIC:
        raise DamagedFile(f"{name} is not a file of archived entries")
    checksum, signed, data = file.read(4), file.read(SIGNATURE_BYTES), file.read()
    if not data or crc32(data, crc32(signed)).to_bytes(4, "little") != checksum:
        raise DamagedFile(f"{name} is truncated or has been modified")
    if keys is not None:
        check_signed(keys, data, signed, name)
    try:
        piece = msgspec.msgpack.decode(data, type=Piece)
        last_index = piece.previous.index
        for batch in piece.batches:
            batch.check()
            if batch.first_index != last_index + 1:
                raise DamagedFile(f"in {name}, entry {batch.first_index} cannot follow entry {last_index}")
            last_index = batch.last_index
    except (msgspec.DecodeError, InvalidEntry) as error:
        raise UnknownFormat(
            f"{name} is from another version of raftlog: restore with that version ({error})"
        ) from error
    return piece


def save_piece(store: BackupStore, piece: Piece, key: bytes) -> StoredPiece:
    """Sign a piece and save it in the store. Raises BackupError."""
    file, stored = io.BytesIO(), StoredPiece(piece.last, piece.previous, new_id())
    write_piece(file, piece, key)
    store.save(stored, file)
    return stored


def read_stored_piece(store: BackupStore, stored: StoredPiece, keys: Keys) -> Piece:
    """Read a piece from the store, and check that its contents match its name.

    Pieces are chosen by name, which the signature does not cover. Raises the errors of read_piece().
    """
    piece = read_piece(io.BytesIO(store.storage.read(store.path_of(stored))), stored.name, keys)
    if (piece.cluster_id, piece.previous, piece.last) != (store.cluster_id, stored.previous, stored.last):
        raise DamagedFile(
            f"{store.path_of(stored)} contains the entries {piece.previous.index + 1}-{piece.last.index} of cluster "
            f"{piece.cluster_id}, so it was renamed or overwritten with another file"
        )
    return piece
