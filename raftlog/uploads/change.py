"""The body of a FILE entry, and the rules for the name in it."""

from __future__ import annotations

from typing import Final, Literal, get_args

import msgspec

from raftlog.apply.undecodable import DECODE_ERRORS, undecodable
from raftlog.exceptions.consensus import MalformedEntry

CHUNK_BYTES: Final = 1 << 20  # the most that one entry carries
# These are constants, because a host's own limits must not decide a result.
MAX_NAME_BYTES: Final = 1024
MAX_COMPONENT_BYTES: Final = 255
TEMPORARY: Final = ".raftlog-"  # the prefix of a file that is about to be renamed
LOST_AND_FOUND: Final = b"lost+found"  # belongs to root if MEDIA_ROOT is a mount point

Action = Literal["write", "save", "discard", "delete"]


class FileChange(msgspec.Struct, omit_defaults=True, forbid_unknown_fields=True):
    """One step of an upload, or a deletion. The result is the name of an errno, or "".

    "write" stores a chunk, "save" stores the last chunk and gives the file its name, and "discard" abandons the upload.
    After a "save" has failed, the step can be repeated with another name.
    """

    action: Action
    name: bytes = b""  # relative to MEDIA_ROOT
    upload: int = 0  # the index of the upload's first entry, or 0 in that entry itself
    offset: int = 0
    data: bytes = b""
    overwrite: bool = False
    # None leaves the permissions to the node's umask.
    file_mode: int | None = None
    directory_mode: int | None = None


encode_change: Final = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(FileChange).decode


def decode_change(body: bytes | memoryview) -> FileChange:
    """Raises MalformedEntry, or InvalidEntry if a newer release may have made the entry (rule: malformed entries)."""
    try:
        change = _decode(body)
    except DECODE_ERRORS as error:
        raise undecodable("a file entry", error, may_be_newer=_has_new_names(body)) from error
    modes = (change.file_mode or 0, change.directory_mode or 0)
    if (
        not all(0 <= number < 2**63 for number in (change.upload, change.offset))
        or not 0 <= min(modes) <= max(modes) < 2**16
    ):
        raise MalformedEntry("a file entry has an upload, offset or mode that is out of range. Report this as a bug")
    return change


def _has_new_names(body: bytes | memoryview) -> bool:
    """Return whether the entry has an action or a field that a later release may have added."""
    try:
        fields = msgspec.msgpack.decode(body, type=dict[str, msgspec.Raw])
        action = msgspec.msgpack.decode(fields["action"], type=str)
    except (KeyError, *DECODE_ERRORS):
        return False
    return action not in get_args(Action) or not fields.keys() <= set(FileChange.__struct_fields__)


def name_error(name: bytes) -> str:
    """Return the result for a name that is too long or does not lead to a place under MEDIA_ROOT, or ""."""
    parts = name.split(b"/")
    if b"\0" in name or any(part in (b"", b".", b"..") or part.startswith(TEMPORARY.encode()) for part in parts):
        return "EINVAL"
    if parts[0] == LOST_AND_FOUND:
        return "EINVAL"
    return "ENAMETOOLONG" if len(name) > MAX_NAME_BYTES or max(map(len, parts)) > MAX_COMPONENT_BYTES else ""


def parents_of(name: bytes) -> list[bytes]:
    """Return the directories above `name`, outermost first."""
    parts = name.split(b"/")
    return [b"/".join(parts[:count]) for count in range(1, len(parts))]
