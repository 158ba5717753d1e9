"""The names of the files in a storage. They carry everything a listing needs, because a storage lists only names.

    snapshot-<position>-<when>-<id>.raftlog            a backup
    log-<previous position>-<position>-<id>.entries    a piece of the archive
    complete-<either of those>.marker                  written after that file has been stored completely
    origin-<first index>-<time>-<root>-<id>.marker     how the cluster began
    gap-<index>-<id>.marker                            the archive lacks some entries up to this one
    conflict-<id>.marker                               a host has found a file that contradicts its log

Each `id` is random, so no file is ever overwritten, even if an old and a new leader store the same entries.
"""

import re
import secrets
from datetime import UTC, datetime
from typing import Final, NamedTuple

from raftlog.operations.inspection.committed_log import LogPosition
from raftlog.snapshots.file import SnapshotHeader

_POSITION: Final = r"(\d{20}_\d+_\d+)"
_SNAPSHOT: Final = re.compile(rf"snapshot-{_POSITION}-(\d{{8}}T\d{{12}}Z)-([0-9a-f]+)\.raftlog")
_PIECE: Final = re.compile(rf"log-{_POSITION}-{_POSITION}-([0-9a-f]+)\.entries")
_WHEN: Final = "%Y%m%dT%H%M%S%fZ"
COMPLETE: Final = re.compile(r"complete-(.+)\.marker")
ORIGIN: Final = re.compile(r"origin-(\d+)-(\d+)-(.+)-[0-9a-f]+\.marker")
GAP: Final = re.compile(r"gap-(\d+)-[0-9a-f]+\.marker")
CONFLICT: Final = re.compile(r"conflict-[0-9a-f]+\.marker")


class StoredSnapshot(NamedTuple):
    """A backup that ends with the entry `last`. Backups sort from the oldest to the newest."""

    last: LogPosition
    made_at: datetime
    id: str

    @classmethod
    def new(cls, header: SnapshotHeader) -> StoredSnapshot:
        return cls(LogPosition.of_base(header.base), datetime.fromtimestamp(header.created_at / 1e6, UTC), new_id())

    @property
    def name(self) -> str:
        return f"snapshot-{_format(self.last)}-{self.made_at:{_WHEN}}-{self.id}.raftlog"


class StoredPiece(NamedTuple):
    """The archived entries after `previous`, up to `last`. Pieces sort by their last entry."""

    last: LogPosition
    previous: LogPosition
    id: str

    @property
    def name(self) -> str:
        return f"log-{_format(self.previous)}-{_format(self.last)}-{self.id}.entries"


type StoredFile = StoredSnapshot | StoredPiece


def parse_name(name: str) -> StoredFile | None:
    """Return the backup or the piece that has this name, or None for any other name."""
    if match := _SNAPSHOT.fullmatch(name):
        return StoredSnapshot(_parse(match[1]), datetime.strptime(match[2], _WHEN).replace(tzinfo=UTC), match[3])
    if match := _PIECE.fullmatch(name):
        return StoredPiece(last=_parse(match[2]), previous=_parse(match[1]), id=match[3])
    return None


def completion_marker(file: StoredFile) -> str:
    return f"complete-{file.name}.marker"


def new_marker(kind: str, *values: object) -> str:
    return "-".join([kind, *map(str, values), new_id()]) + ".marker"


def new_id() -> str:
    return secrets.token_hex(6)


def _format(position: LogPosition) -> str:
    return f"{position.index:020d}_{position.term}_{position.log_time}"


def _parse(text: str) -> LogPosition:
    return LogPosition(*map(int, text.split("_")))
