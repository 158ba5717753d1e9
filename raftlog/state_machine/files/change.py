"""The body of a FILE entry, and the rules for the name in it."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from raftlog.exceptions import InvalidEntry

CHUNK_BYTES: Final = 1 << 20  # the most that one entry carries
# These are constants, because a host's own limits must not decide a result.
MAX_NAME_BYTES: Final = 1024
MAX_COMPONENT_BYTES: Final = 255
TEMPORARY: Final = ".raftlog-"  # the prefix of a file that is about to be renamed
LOST_AND_FOUND: Final = b"lost+found"  # belongs to root if MEDIA_ROOT is a mount point


class FileChange(msgspec.Struct, omit_defaults=True, forbid_unknown_fields=True):
    """One step of an upload, or a deletion. Its result is the name of an errno, or "".

    "write" stores a chunk, "save" stores the last chunk and gives the file its name, and "discard" abandons the upload.
    After a "save" has failed, it can be repeated with another name.
    """

    action: Literal["write", "save", "discard", "delete"]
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
    """Raises InvalidEntry."""
    try:
        return _decode(body)
    except msgspec.MsgspecError as error:
        raise InvalidEntry(
            f"a file entry cannot be decoded: {error}. Install the version of raftlog that made it"
        ) from error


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
