"""The file of a snapshot: the database, and at the very end the header that describes it.

- content: the database as its vendor keeps it, then the data of the hooks
- header: msgpack of SnapshotHeader
- tail: magic, length and signature of the header, BLAKE2b (16 bytes) of header and signature

The database comes first, so `sqlite3` opens a snapshot of SQLite. A file that was cut off has no tail, and is no
snapshot. The header holds the digest of the content. So its signature (signing.py) covers the whole file. Another
format needs another magic.

It runs on the thread that makes, checks or installs the snapshot.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from contextlib import closing
from hashlib import blake2b
from pathlib import Path
from typing import IO, Any, Final, NamedTuple

import msgspec

from raftlog.consensus.log_base import LogBase
from raftlog.exceptions import SnapshotDamaged, SnapshotError
from raftlog.snapshots.signing import SIGNATURE_BYTES, check_signed, signature
from raftlog.state_machine.apply import REBUILD_ADVICE
from raftlog.storage.filesystem import RealFileSystem

BLOCK_BYTES: Final = 256 << 10  # read at once
MAGIC: Final = b"raftlogK"
TAIL: Final = struct.Struct(f">8sI{SIGNATURE_BYTES}s16s")
MAX_HEADER_BYTES: Final = 16 << 20
_INSTEAD: Final = "take another copy of this snapshot, or another snapshot"


class Attachment(msgspec.Struct, frozen=True):
    """State outside the database, packed by a hook: `size` bytes of the file from `offset` on."""

    name: str
    offset: int
    size: int


class SnapshotHeader(msgspec.Struct, frozen=True, kw_only=True):
    """Unknown fields are ignored, so fields may be added."""

    vendor: str  # "sqlite" or "postgresql"
    cluster: str  # RAFTLOG["CLUSTER"] where it was made
    cluster_id: str  # as the database has it
    base: LogBase  # the entry that the database has applied last
    tables_version: int  # of raftlog's own tables (books.SCHEMA_VERSION)
    raftlog: str  # version that made it
    server: str  # version of SQLite or PostgreSQL that made it
    created_at: int  # wall clock, microseconds since the epoch; for people
    rows: dict[str, int]  # of each table, raftlog's own included
    database_bytes: int  # from the beginning of the file
    attachments: list[Attachment]
    content_bytes: int  # database and attachments
    digest: bytes  # BLAKE2b, 32 bytes, of the content

    @property
    def index(self) -> int:
        return self.base.index

    @property
    def term(self) -> int:
        return self.base.term

    @property
    def total_rows(self) -> int:
        return sum(self.rows.values())


class Position(NamedTuple):
    """Where a database stands: the part of raftlog_appliedindex that snapshots need."""

    cluster_id: str
    index: int  # type: ignore[assignment]  # a tuple's index(), which nobody misses here
    term: int
    tables_version: int
    diverged: str


POSITION_SQL: Final = (
    "SELECT cluster_id, applied_index, applied_term, schema_version, diverged FROM raftlog_appliedindex WHERE id = 1"
)


def read_position(connection: Any, name: str, no_table: type[Exception]) -> Position:
    """Raises SnapshotError where raftlog's tables are not there. `no_table`: the driver's error for that."""
    try:
        row = connection.execute(POSITION_SQL).fetchone()
    except no_table as error:
        raise SnapshotError(f"{name} is no replicated database: start its node first ({error})") from error
    if row is None:
        raise SnapshotError(f"{name}: the row of raftlog_appliedindex is gone. {REBUILD_ADVICE}")
    return Position(*row)


# The copy that a vendor's module made: how many rows each table has, and the version of the database system.
Contents = tuple[dict[str, int], str]
# (bytes done, bytes in all)
Progress = Callable[[int, int], None]

_file_system: Final = RealFileSystem()


def ignore_progress(done: int, total: int) -> None:
    """The default: progress is not shown."""


def digest_content(file: IO[bytes], content_bytes: int, on_progress: Progress) -> bytes:
    """SnapshotHeader.digest, of the content that begins `file`."""
    digest, done = blake2b(digest_size=32), 0
    file.seek(0)
    while block := file.read(min(BLOCK_BYTES, content_bytes - done)):
        digest.update(block)
        done += len(block)
        on_progress(done, content_bytes)
    return digest.digest()


def seal(file: IO[bytes], header: SnapshotHeader, key: bytes) -> None:
    """Write header and tail after the content, signed with `key`. The caller syncs the file."""
    encoded = msgspec.msgpack.encode(header)
    signed = signature(key, encoded)
    file.seek(header.content_bytes)
    file.write(encoded + TAIL.pack(MAGIC, len(encoded), signed, _tail_digest(encoded, signed)))
    file.flush()


def _tail_digest(encoded: bytes, signed: bytes) -> bytes:
    return blake2b(encoded + signed, digest_size=16).digest()


def make_durable_file(path: Path) -> None:
    """Sync the bytes of the file, but not its name."""
    with closing(_file_system.open(str(path))) as file:
        file.sync()


def rename_durably(old: Path, new: Path) -> None:
    """Sync the file, and then give it its lasting name."""
    make_durable_file(old)
    _file_system.rename(str(old), str(new))
    _file_system.sync_directory(str(new.absolute().parent))


# Reading


def read_header(path: str | Path) -> SnapshotHeader:
    """Raises SnapshotError where the file is no snapshot that this raftlog can read, SnapshotDamaged, OSError."""
    encoded, _ = _read_tail(path)
    try:
        return msgspec.msgpack.decode(encoded, type=SnapshotHeader)
    except msgspec.DecodeError as error:
        # The checksum was right, so nothing is damaged.
        raise SnapshotDamaged(f"{path} is of another version of raftlog: install it with that one ({error})") from error


def verify_snapshot(path: str | Path, on_progress: Progress = ignore_progress) -> SnapshotHeader:
    """Read the whole file and check its digest. Raises as read_header()."""
    header = read_header(path)
    with Path(path).open("rb") as file:
        if digest_content(file, header.content_bytes, on_progress) != header.digest:
            raise SnapshotDamaged(f"{path} is not what was written; {_INSTEAD}")
    return header


def check_signature(path: str | Path, keys: Sequence[bytes]) -> None:
    """Raises WrongSignature where none of `keys` has signed the snapshot; else as read_header()."""
    check_signed(keys, *_read_tail(path), path)


def _read_tail(path: str | Path) -> tuple[bytes, bytes]:
    """The header as it is encoded, and its signature."""
    with Path(path).open("rb") as file:
        start = file.seek(max(0, file.seek(0, 2) - TAIL.size))
        tail = file.read(TAIL.size)
        if len(tail) < TAIL.size or not tail.startswith(MAGIC):
            raise SnapshotError(f"{path} is no snapshot of raftlog, or its end is missing: take another copy")
        _, size, signed, digest = TAIL.unpack(tail)
        file.seek(max(0, start - size))
        encoded = file.read(min(size, MAX_HEADER_BYTES))
    if _tail_digest(encoded, signed) != digest:
        raise SnapshotDamaged(f"{path}: the header, at its end, is not what was written; {_INSTEAD}")
    return encoded, signed
