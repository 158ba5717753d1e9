"""Archive files ("pieces") of committed entries, written by the leader (schedule.py) and read by `raft restore`.

    magic (8), CRC32 of the rest (4, little-endian), signature of the Piece (32), Piece in msgpack

A piece is either read in full or rejected. A piece records the term of the entry before its first one, which together
with the index proves that the piece follows a given piece or snapshot (Log Matching, §5.3). The functions are stateless
and run on the caller's thread.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, BinaryIO, Final
from zlib import crc32

import msgspec

from raftlog.exceptions.consensus import InvalidEntry
from raftlog.operations.backup.store import BackupError, BackupStore, StoredPiece
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.snapshots.signing import SIGNATURE_BYTES, check_signed, signature

MAGIC: Final = b"RLPIECE\n"
_INSTEAD: Final = "use another copy of this file, or restore up to an entry before it (--to-index)"


class Piece(msgspec.Struct, frozen=True):
    """The entries of one file. Its `batches` are contiguous."""

    cluster_id: str
    previous_term: int  # of the entry before the first
    batches: Annotated[list[EntryBatch], msgspec.Meta(min_length=1)]


def write_piece(file: BinaryIO, piece: Piece, key: bytes) -> None:
    data = msgspec.msgpack.encode(piece)
    signed = signature(key, data)
    file.write(MAGIC + crc32(data, crc32(signed)).to_bytes(4, "little") + signed)
    file.write(data)


def read_piece(file: BinaryIO, name: str, keys: Sequence[bytes] | None) -> Piece:
    """Read a piece signed by one of `keys`, or by any key if that is None. Raises BackupError, WrongSignature."""
    if file.read(len(MAGIC)) != MAGIC:
        raise BackupError(f"{name} is not a file of archived entries: {_INSTEAD}")
    checksum, signed, data = file.read(4), file.read(SIGNATURE_BYTES), file.read()
    if crc32(data, crc32(signed)).to_bytes(4, "little") != checksum:
        raise BackupError(f"{name} is truncated or has been modified: {_INSTEAD}")
    if keys is not None:
        check_signed(keys, data, signed, name)
    try:
        piece = msgspec.msgpack.decode(data, type=Piece)
        for batch in piece.batches:
            batch.check()
    except (msgspec.DecodeError, InvalidEntry) as error:
        raise BackupError(f"{name} is from another version of raftlog: restore with that version ({error})") from error
    return piece


def read_stored_piece(store: BackupStore, stored: StoredPiece, keys: Sequence[bytes] | None) -> Piece:
    """Raises BackupError, WrongSignature. A signature does not cover the name, by which pieces are chosen."""
    with store.opened(stored.name) as file:
        piece = read_piece(file, stored.name, keys)
    first_index, last_index = piece.batches[0].first_index, piece.batches[-1].last_index
    if (first_index, last_index) != (stored.first_index, stored.last_index):
        raise BackupError(
            f"{stored.name} contains the entries {first_index}-{last_index}, so it was renamed or overwritten with "
            f"another file. Use another copy of it, or stop before it with --to-index {stored.first_index - 1}"
        )
    return piece
