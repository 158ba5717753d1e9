"""Pieces of the archive: committed entries in files. The leader writes them (schedule.py), `raft restore` reads them.

    magic (8), CRC32 of the rest (4, little-endian), signature of the Piece (32), Piece in msgpack

A piece is read whole, or refused. It has the term of the entry before its first. By that term and the index it is
certain that the piece follows another one, or a snapshot (Log Matching, §5.3).
The functions have no state, and run on the caller's thread.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, BinaryIO, Final
from zlib import crc32

import msgspec

from raftlog.consensus.entries import EntryBatch
from raftlog.exceptions import InvalidEntry, RaftlogError
from raftlog.snapshots.signing import SIGNATURE_BYTES, check_signed, signature

MAGIC: Final = b"RLPIECE\n"
_INSTEAD: Final = "take another copy of this file, or restore up to an entry before it (--to-index)"


class PieceDamaged(RaftlogError):
    """A file of archived entries is not what was written; the text says where."""


class Piece(msgspec.Struct, frozen=True):
    """The entries of one file. Its `batches` follow each other without a gap."""

    cluster_id: str
    previous_term: int  # of the entry before the first
    batches: Annotated[list[EntryBatch], msgspec.Meta(min_length=1)]


def write_piece(file: BinaryIO, piece: Piece, key: bytes) -> None:
    data = msgspec.msgpack.encode(piece)
    signed = signature(key, data)
    file.write(MAGIC + crc32(data, crc32(signed)).to_bytes(4, "little") + signed)
    file.write(data)


def read_piece(file: BinaryIO, name: str, keys: Sequence[bytes] | None) -> Piece:
    """One of `keys` must have signed the piece (None: any key). Raises PieceDamaged, WrongSignature."""
    if file.read(len(MAGIC)) != MAGIC:
        raise PieceDamaged(f"{name} is no file of archived entries: {_INSTEAD}")
    checksum, signed, data = file.read(4), file.read(SIGNATURE_BYTES), file.read()
    if crc32(data, crc32(signed)).to_bytes(4, "little") != checksum:
        raise PieceDamaged(f"{name} is cut off, or was changed: {_INSTEAD}")
    if keys is not None:
        check_signed(keys, data, signed, name)
    try:
        piece = msgspec.msgpack.decode(data, type=Piece)
        for batch in piece.batches:
            batch.check()
    except (msgspec.DecodeError, InvalidEntry) as error:
        raise PieceDamaged(f"{name} is of another version of raftlog: restore with that one ({error})") from error
    return piece
