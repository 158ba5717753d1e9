"""A node's folder: the names of its files, and the small files that are replaced as a whole.

- lock: the owning process holds it, and writes its pid into it
- metadata: whose folder this is, as checksummed text
- hard_state: term and vote, see hard_state.py
- base: the entry before the log's first one, see log_base.py
- log-SEQUENCE-INDEX.segment: entries from INDEX on, see segment.py; sequences count up without gaps
- wanted: processes that wait for the lock have a lock on this file, see interest.py
- last_end: why the node does not run
- members: the commands that the other members had when they were last heard
- damaged-NAME: folders with files that repairs have set aside; no program reads them
- NAME.new: a file that is being made; the next start removes it

A folder is a node's once `metadata` is in it. That file is written last. So a crash before it leaves a folder that is
made again from the beginning, and a file that is missing later is damage.

Functions run on the caller's thread. damaged() adds the remedy to each report of damage.
"""

from __future__ import annotations

import re
from contextlib import closing
from pathlib import Path
from typing import Final
from zlib import crc32

import msgspec

from raftlog.exceptions import IdentityMismatch, LogDamaged
from raftlog.storage.filesystem import FileSystem

FORMAT: Final = 1
LOCK: Final = "lock"
METADATA: Final = "metadata"
HARD_STATE: Final = "hard_state"
BASE: Final = "base"
MEMBERS: Final = "members"
LAST_END: Final = "last_end"
TEMPORARY: Final = ".new"

WHAT_TO_DO: Final = (
    "This node must not vote with it. Change nothing by hand: `manage.py raft repair` shows what is lost, keeps the "
    'damaged files aside, and lets this node fetch it again from the others ("A log is damaged" in docs/operations.md)'
)

_SEGMENT: Final = re.compile(r"log-(\d{10})-(\d{20})\.segment")


def segment_name(sequence: int, first_index: int) -> str:
    return f"log-{sequence:010d}-{first_index:020d}.segment"


def parse_segment_name(name: str) -> tuple[int, int] | None:
    """(sequence, first index), or None if it is not the name of a segment."""
    match = _SEGMENT.fullmatch(name)
    return (int(match[1]), int(match[2])) if match else None


def segments_in(filesystem: FileSystem, directory: str) -> list[tuple[int, int]]:
    """(sequence, first index) of each segment, in order."""
    return sorted(filter(None, map(parse_segment_name, filesystem.list_directory(directory))))


def damaged(path: str, what: str, *, offset: int | None = None, entries: str = "") -> LogDamaged:
    """The error for a damaged file: which file, where, which entries it costs, what to do."""
    place = path if offset is None else f"{path}, offset {offset}"
    cost = f" It affects entries {entries}." if entries else ""
    error = LogDamaged(f"{place}: {what}.{cost} {WHAT_TO_DO}")
    error.path, error.offset, error.what, error.entries = path, offset, what, entries
    return error


def replace_file(filesystem: FileSystem, path: str, data: bytes) -> None:
    """Replace the file atomically. A crash may bring the old one back, until the directory is synced."""
    temporary = path + TEMPORARY
    if filesystem.exists(temporary):
        filesystem.remove(temporary)
    with closing(filesystem.create(temporary, len(data))) as file:
        file.pwrite(data, 0)
        file.sync()
    filesystem.rename(temporary, path)


def _read_file(filesystem: FileSystem, path: str) -> bytes:
    with closing(filesystem.open(path)) as file:
        return file.pread(file.size(), 0)


# metadata


class Metadata(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The owner of the folder.

    `cluster` is the name from the settings. `cluster_id` is the random id of the cluster, "" until it was formed.
    `incarnation` is 32 hex digits, drawn when the folder was made.
    """

    format: int
    cluster: str
    cluster_id: str
    node_id: str
    incarnation: str


def encode_metadata(metadata: Metadata) -> bytes:
    body = msgspec.json.encode(metadata) + b"\n"
    return b"raftlog metadata, crc32 %08x\n" % crc32(body) + body


def load_metadata(filesystem: FileSystem, directory: str) -> Metadata:
    """Raises FileNotFoundError, LogDamaged, and IdentityMismatch for a format that this version cannot read."""
    path = f"{directory}/{METADATA}"
    data = _read_file(filesystem, path)
    _, _, body = data.partition(b"\n")
    if b"raftlog metadata, crc32 %08x\n" % crc32(body) + body != data:
        raise damaged(path, "the checksum of the metadata is wrong")
    try:
        metadata = msgspec.json.decode(body, type=Metadata)
    except msgspec.DecodeError as error:
        raise IdentityMismatch(
            f"{path} is not of a format that this version of raftlog reads: {error}. Run the version that wrote it"
        ) from error
    if metadata.format != FORMAT:
        raise IdentityMismatch(
            f"{path} says format {metadata.format}; this version of raftlog reads format {FORMAT}. "
            "Run the version that wrote it, or follow the upgrade notes in CHANGELOG.md"
        )
    return metadata


def save_metadata(filesystem: FileSystem, directory: str, metadata: Metadata) -> None:
    """Replace the metadata file, atomically and durably. Raises OSError; then the old one stands."""
    replace_file(filesystem, f"{directory}/{METADATA}", encode_metadata(metadata))
    filesystem.sync_directory(directory)


def check_identity(path: str, metadata: Metadata, *, node_id: str, cluster: str, cluster_id: str) -> None:
    """Raise IdentityMismatch, naming both values, if the folder belongs to another node or cluster."""
    for name, found, expected in (
        ("node_id", metadata.node_id, node_id),
        ("cluster", metadata.cluster, cluster),
        ("cluster_id", metadata.cluster_id, cluster_id),
    ):
        if found and expected and found != expected:
            raise IdentityMismatch(
                f"{path} belongs to {name} {found!r}, the settings say {expected!r}. "
                "Give this node its own directory, or mend the setting; never share or rename a directory"
            )


# members

# node id -> name of a command -> versions
MemberCommands = dict[str, dict[str, list[int]]]


def load_members(filesystem: FileSystem, directory: str) -> MemberCommands:
    """Empty if the file is missing or cannot be read: the members will say again what they have."""
    path = f"{directory}/{MEMBERS}"
    if not filesystem.exists(path):
        return {}
    try:
        return msgspec.json.decode(_read_file(filesystem, path), type=MemberCommands)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return {}


def save_members(filesystem: FileSystem, directory: str, members: MemberCommands) -> None:
    """Raises OSError; then the old file stands."""
    replace_file(filesystem, f"{directory}/{MEMBERS}", msgspec.json.encode(members))


# last_end: `raft run` writes it, and removes it once the node serves. `raft status` on the same host reads it if no
# node answers, so that an operator need not search the output of a service manager.


class LastEnd(msgspec.Struct, frozen=True):
    """Why a node ended by itself or did not start.

    `condition` is its name in cluster/conditions.py, `ended_at` microseconds since 1970.
    """

    condition: str
    reason: str
    ended_at: int


def write_last_end(directory: Path, end: LastEnd) -> None:
    """Not synced: after a power cut the host's restart is the reason. Raises OSError, also if there is no folder."""
    (directory / LAST_END).write_bytes(msgspec.json.encode(end))


def forget_last_end(directory: Path) -> None:
    """Remove the file, if there is one. Raises OSError."""
    (directory / LAST_END).unlink(missing_ok=True)


def read_last_end(directory: Path) -> LastEnd | None:
    """None if there is no file, or if it cannot be read."""
    try:
        return msgspec.json.decode((directory / LAST_END).read_bytes(), type=LastEnd)
    except (OSError, msgspec.DecodeError):
        return None
