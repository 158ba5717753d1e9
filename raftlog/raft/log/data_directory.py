"""The layout of a node's data directory, and the small files in it that are replaced as a whole.

- lock: held by the owning process, and contains its PID
- metadata: the identity of the node and cluster, as checksummed text
- hard_state: the term and vote (see hard_state.py)
- base: the entry preceding the first one in the log (see log_base.py)
- log-SEQUENCE-INDEX.segment: entries starting at INDEX (see segment.py); sequence numbers are consecutive
- database: where the database is to which the log is applied (see client/own_database.py)
- wanted: locked by processes that are waiting for the lock (see interest.py)
- last_end: why the node is not running
- suspect_call: the term in which this node is running a marked call (see node/worker/deaths.py)
- restores: the restores that have replaced this node's cluster (see operations/recovery/found_restores.py)
- damaged-NAME: directories of files quarantined by a repair, which no program reads
- NAME.new: a file under construction, removed at the next startup

`metadata` is written last and marks the directory as initialized. After a crash before that point, the directory is
initialized again from scratch. After that point, a missing file counts as damage.
"""

import re
from contextlib import closing
from pathlib import Path
from typing import Final
from zlib import crc32

import msgspec

from raftlog.exceptions.storage import IdentityMismatch, LogDamaged, StorageFailed
from raftlog.raft.log.filesystem import FileSystem

FORMAT: Final = 1
LOCK: Final = "lock"
METADATA: Final = "metadata"
HARD_STATE: Final = "hard_state"
BASE: Final = "base"
DATABASE: Final = "database"
LAST_END: Final = "last_end"
RESTORES: Final = "restores"
TEMPORARY: Final = ".new"

WHAT_TO_DO: Final = (
    "This node must not vote with damaged data. Do not edit the files: run `manage.py raft repair`, which shows what "
    "is lost, quarantines the damaged files and lets this node fetch the data again from the other nodes"
)

_SEGMENT: Final = re.compile(r"log-(\d{10})-(\d{20})\.segment")


def segment_name(sequence: int, first_index: int) -> str:
    return f"log-{sequence:010d}-{first_index:020d}.segment"


def parse_segment_name(name: str) -> tuple[int, int] | None:
    """Return the (sequence, first index) in a segment's file name, or None if it is not the name of a segment."""
    match = _SEGMENT.fullmatch(name)
    return (int(match[1]), int(match[2])) if match else None


def segments_in(filesystem: FileSystem, directory: str) -> list[tuple[int, int]]:
    """Return the (sequence, first index) of each segment in the directory, in order."""
    return sorted(filter(None, map(parse_segment_name, filesystem.list_directory(directory))))


def damaged(path: str, what: str, *, offset: int | None = None, entries: str = "") -> LogDamaged:
    """Build the error for a damaged file, with the location, the affected entries and the remedy."""
    place = path if offset is None else f"{path}, offset {offset}"
    cost = f" It affects entries {entries}." if entries else ""
    error = LogDamaged(f"{place}: {what}.{cost} {WHAT_TO_DO}")
    error.path, error.offset, error.what, error.entries = path, offset, what, entries
    return error


def gone(path: str) -> StorageFailed:
    """Build the error for a file that the running node would no longer find after a restart (rule: files in place)."""
    return StorageFailed(
        f"{path} was deleted, moved or replaced while the node was running, so no disk would keep further writes. "
        "If DATA_DIR was moved, move it back. Otherwise `manage.py raft run` says how to recover. Keep DATA_DIR "
        "outside the directories that a deployment replaces or cleans"
    )


def replace_file(filesystem: FileSystem, path: str, data: bytes, *, mode: int | None = None) -> None:
    """Replace the file atomically. A crash may bring the old one back, until the directory is synced.

    Without a `mode`, which needs the real file system, only the owner can read the file.
    """
    temporary = path + TEMPORARY
    if filesystem.exists(temporary):
        filesystem.remove(temporary)
    with closing(filesystem.create(temporary, len(data))) as file:
        file.pwrite(data, 0)
        if mode is not None:
            Path(temporary).chmod(mode)
        file.sync()
    filesystem.rename(temporary, path)


def _read_file(filesystem: FileSystem, path: str) -> bytes:
    with closing(filesystem.open(path)) as file:
        return file.pread(file.size(), 0)


# metadata


class Metadata(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The identity of the directory's owner.

    `cluster` is the name from the settings. `cluster_id` is the cluster's random ID, or "" until the cluster is formed.
    `incarnation` is 32 random hex digits, generated when the directory was created. `replaced_incarnations` are those
    of the directories that `raft restore` has replaced with this one, in one step or several.
    """

    format: int
    cluster: str
    cluster_id: str
    node_id: str
    incarnation: str
    replaced_incarnations: tuple[str, ...] = ()


def encode_metadata(metadata: Metadata) -> bytes:
    body = msgspec.json.encode(metadata) + b"\n"
    return b"raftlog metadata, crc32 %08x\n" % crc32(body) + body


def load_metadata(filesystem: FileSystem, directory: str) -> Metadata:
    """Read the metadata. Raises FileNotFoundError, LogDamaged, or IdentityMismatch for an unknown format."""
    path = f"{directory}/{METADATA}"
    data = _read_file(filesystem, path)
    _, _, body = data.partition(b"\n")
    if b"raftlog metadata, crc32 %08x\n" % crc32(body) + body != data:
        raise damaged(path, "the checksum of the metadata is wrong")
    try:
        metadata = msgspec.json.decode(body, type=Metadata)
    except msgspec.DecodeError as error:
        raise IdentityMismatch(
            f"{path} is in a format that this version of raftlog cannot read: {error}. Run the version that wrote it"
        ) from error
    if metadata.format != FORMAT:
        raise IdentityMismatch(
            f"{path} has format {metadata.format}, but this version of raftlog reads format {FORMAT}. "
            "Run the version that wrote it, or follow the upgrade notes in CHANGELOG.md"
        )
    return metadata


def save_metadata(filesystem: FileSystem, directory: str, metadata: Metadata) -> None:
    """Replace the metadata file atomically and durably. On OSError, the old file remains."""
    replace_file(filesystem, f"{directory}/{METADATA}", encode_metadata(metadata))
    filesystem.sync_directory(directory)


def check_identity(path: str, metadata: Metadata, *, node_id: str, cluster: str, cluster_id: str) -> None:
    """Raise IdentityMismatch, naming both values, if the directory belongs to another node or cluster."""
    for name, found, expected in (
        ("node_id", metadata.node_id, node_id),
        ("cluster", metadata.cluster, cluster),
        ("cluster_id", metadata.cluster_id, cluster_id),
    ):
        if found and expected and found != expected:
            raise IdentityMismatch(
                f"{path} belongs to {name} {found!r}, but the settings specify {expected!r}. "
                "Give this node its own directory or correct the setting. Never share or rename a data directory"
            )


# last_end: `raft run` writes this file and removes it once the node is serving. If no node responds, `raft status` on
# the same host reads it, which saves the operator from searching the service manager's logs.


class LastEnd(msgspec.Struct, frozen=True):
    """Why a node exited on its own or failed to start.

    `condition` is a name from operations/status/conditions.py.
    """

    condition: str
    reason: str


def write_last_end(directory: Path, end: LastEnd) -> None:
    """Record why the node has ended. Raises OSError, also for a missing directory.

    The file is not synced, because a power failure needs no explanation.
    """
    (directory / LAST_END).write_bytes(msgspec.json.encode(end))


def forget_last_end(directory: Path) -> None:
    """Remove the file, if there is one. Raises OSError."""
    (directory / LAST_END).unlink(missing_ok=True)


def read_last_end(directory: Path) -> LastEnd | None:
    """Return why the node last ended, or None if the file is missing or cannot be read."""
    try:
        return msgspec.json.decode((directory / LAST_END).read_bytes(), type=LastEnd)
    except OSError, msgspec.DecodeError:
        return None
