"""The snapshot file format: the database, followed by a header that describes the database.

- content: the database in its vendor's format
- header: SnapshotHeader, encoded with msgpack
- tail: magic, length and signature of the header, BLAKE2b (16 bytes) of header and signature

The database comes first so that `sqlite3` can open a SQLite snapshot directly. A truncated file has no tail and is
rejected. The header contains the digest of the content, so the header's signature (signing.py) covers the whole file.
Any change to the format requires a new magic.

These functions run on the thread that creates, verifies or installs the snapshot.
"""

import struct
from collections.abc import Sequence
from contextlib import closing
from hashlib import blake2b
from pathlib import Path
from typing import IO, Any, Final, NamedTuple

import msgspec
from blake3 import blake3

from raftlog.apply.dispatch import REBUILD_ADVICE
from raftlog.apply.features import FIRST
from raftlog.exceptions.storage import SnapshotError
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.snapshots.progress import Progress, ignore_progress
from raftlog.snapshots.signing import SIGNATURE_BYTES, check_signed, signature

BLOCK_BYTES: Final = 256 << 10  # read at once
MAGIC: Final = b"raftlogN"
TAIL: Final = struct.Struct(f">8sI{SIGNATURE_BYTES}s16s")
AGE_HEADER: Final = b"age-encryption.org/v1\n"  # the beginning of a file that was encrypted for a storage
MAX_HEADER_BYTES: Final = 16 << 20
_ADVICE: Final = "use another copy of this snapshot, or a different snapshot"


class SnapshotHeader(msgspec.Struct, frozen=True, kw_only=True):
    """Describes a snapshot. Unknown fields are ignored, so new ones can be added."""

    vendor: str  # "sqlite" or "postgresql"
    cluster: str  # RAFTLOG["CLUSTER"] on the host that created the snapshot
    cluster_id: str  # as recorded in the database
    base: LogBase  # the last entry applied to the database
    tables_version: int  # of raftlog's own tables (SCHEMA_VERSION in metadata/applied.py)
    raftlog: str  # the raftlog version that created the snapshot
    server: str  # the SQLite or PostgreSQL version that created the snapshot
    created_at: int  # when the copy began: wall clock, microseconds since the epoch
    rows: dict[str, int]  # row count of each table, including raftlog's own
    database_bytes: int  # from the beginning of the file
    digest: bytes  # BLAKE3, 32 bytes, of the content
    feature_version: int = FIRST  # of the cluster, as of `base`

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
    """A database's position in the log: the columns of raftlog_appliedindex that snapshots need."""

    cluster_id: str
    index: int  # type: ignore[assignment]  # shadows tuple.index(), which is not needed
    term: int
    tables_version: int
    diverged: str
    feature_version: int


POSITION_SQL: Final = (
    "SELECT cluster_id, applied_index, applied_term, schema_version, diverged, feature_version "
    "FROM raftlog_appliedindex WHERE id = 1"
)


def read_position(connection: Any, name: str, no_table: type[Exception]) -> Position:
    """Return the database's position. Raises SnapshotError if the query fails with the driver's `no_table` error."""
    try:
        row = connection.execute(POSITION_SQL).fetchone()
    except no_table as error:
        raise SnapshotError(f"{name} is not a replicated database: start its node first ({error})") from error
    if row is None:
        raise SnapshotError(f"{name}: the row in raftlog_appliedindex is missing. {REBUILD_ADVICE}")
    return Position(*row)


# Describes the copy made by a vendor module: the row count of each table, and the database version.
type Contents = tuple[dict[str, int], str]

_file_system: Final = RealFileSystem()


def digest_content(file: IO[bytes], database_bytes: int, on_progress: Progress) -> bytes:
    """Compute SnapshotHeader.digest from the first `database_bytes` of `file`."""
    digest, done = blake3(), 0
    file.seek(0)
    while block := file.read(min(BLOCK_BYTES, database_bytes - done)):
        digest.update(block)
        done += len(block)
        on_progress(done, database_bytes)
    return digest.digest()


def seal(file: IO[bytes], header: SnapshotHeader, key: bytes) -> None:
    """Append the header and the tail, signed with `key`. The caller must sync the file."""
    encoded = msgspec.msgpack.encode(header)
    signed = signature(key, encoded)
    file.seek(header.database_bytes)
    file.write(encoded + TAIL.pack(MAGIC, len(encoded), signed, _tail_digest(encoded, signed)))
    file.flush()


def _tail_digest(encoded: bytes, signed: bytes) -> bytes:
    return blake2b(encoded + signed, digest_size=16).digest()


def make_durable_file(path: Path) -> None:
    """Sync the file's contents, but not its directory entry."""
    with closing(_file_system.open(str(path))) as file:
        file.sync()


def rename_durably(old: Path, new: Path) -> None:
    """Sync the file, rename it, and sync the directory."""
    make_durable_file(old)
    _file_system.rename(str(old), str(new))
    _file_system.sync_directory(str(new.absolute().parent))


# Reading


def read_header(path: str | Path) -> SnapshotHeader:
    """Return the header. Raises OSError, or SnapshotError if the file is corrupt or in an unknown format."""
    encoded, _ = _read_tail(path)
    try:
        return msgspec.msgpack.decode(encoded, type=SnapshotHeader)
    except msgspec.DecodeError as error:
        # The checksum matched, so the file is intact.
        raise SnapshotError(f"{path} is from another version of raftlog: use that version ({error})") from error


def verify_snapshot(path: str | Path, on_progress: Progress = ignore_progress) -> SnapshotHeader:
    """Read the whole file and check its digest. Raises the same errors as read_header()."""
    header = read_header(path)
    with Path(path).open("rb") as file:
        if digest_content(file, header.database_bytes, on_progress) != header.digest:
            raise SnapshotError(f"{path} does not match its checksum; {_ADVICE}")
    return header


def check_signature(path: str | Path, keys: Sequence[bytes]) -> None:
    """Raise WrongSignature unless one of `keys` signed the snapshot. Also raises the errors of read_header()."""
    check_signed(keys, *_read_tail(path), path)


def _read_tail(path: str | Path) -> tuple[bytes, bytes]:
    """Return the encoded header and its signature."""
    with Path(path).open("rb") as file:
        start = file.seek(max(0, file.seek(0, 2) - TAIL.size))
        tail = file.read(TAIL.size)
        if len(tail) < TAIL.size or not tail.startswith(MAGIC):
            file.seek(0)
            if file.read(len(AGE_HEADER)) == AGE_HEADER:
                raise SnapshotError(
                    f"{path} is encrypted. Decrypt it with `age -d -i KEY_FILE -o DECRYPTED_FILE {path}`, or read it "
                    "from its storage with --storage"
                )
            raise SnapshotError(f"{path} is not a raftlog snapshot, or it is truncated: use another copy")
        _, size, signed, digest = TAIL.unpack(tail)
        file.seek(max(0, start - size))
        encoded = file.read(min(size, MAX_HEADER_BYTES))
    if _tail_digest(encoded, signed) != digest:
        raise SnapshotError(f"{path}: the header does not match its checksum; {_ADVICE}")
    return encoded, signed
