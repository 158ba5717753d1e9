"""Hooks that put state outside the database into snapshots: RAFTLOG["SNAPSHOT_HOOKS"] (docs/howto/files.md).

A hook packs its state after the transaction of the snapshot has begun. So the state is at least as new as the rows that
refer to it. It is unpacked before the database is replaced. After a crash in between it is unpacked again.

pack() runs on the node's thread `snapshots`, on its thread `backup`, or in a verb. The thread that applies calls
unpack(), and so does `raft restore`. No lock keeps them apart: pack() may overlap with another pack() or an unpack(). A
class gets a new instance for each snapshot. An object is shared, so it must be thread-safe.
"""

from __future__ import annotations

import contextlib
import io
from collections.abc import Iterator, Mapping
from typing import IO, BinaryIO, Protocol, cast

from django.utils.module_loading import import_string

from raftlog.conf import load_settings
from raftlog.exceptions import SnapshotError
from raftlog.snapshots.file import Attachment, SnapshotHeader
from raftlog.storage.filesystem import Buffer


class Hook(Protocol):
    """The interface of a hook. RAFTLOG["SNAPSHOT_HOOKS"] names such an object, or its class."""

    def pack(self, stream: BinaryIO) -> None:
        """Write the state. Use write() only, since the stream is a part of a file."""

    def unpack(self, stream: BinaryIO) -> None:
        """Replace the state by the one that pack() has written. May be called again with the same data."""


def load_hooks() -> dict[str, Hook]:
    """Name -> hook. Raises SnapshotError where one cannot be imported or made, or lacks a method."""
    found = {}
    for name, path in load_settings().snapshot_hooks.items():
        with _errors_of(name, "its import", SnapshotError):
            try:
                hook = import_string(path)
            except ImportError as error:
                raise SnapshotError(
                    f"RAFTLOG['SNAPSHOT_HOOKS'][{name!r}]: {path!r} cannot be imported: {error}. "
                    "Correct the path, or install its module"
                ) from error
        if isinstance(hook, type):
            with _errors_of(name, "__init__()", SnapshotError):
                hook = hook()
        if not (callable(getattr(hook, "pack", None)) and callable(getattr(hook, "unpack", None))):
            raise SnapshotError(
                f"RAFTLOG['SNAPSHOT_HOOKS'][{name!r}]: {path!r} has no pack(stream) and unpack(stream). Define both"
            )
        found[name] = cast(Hook, hook)
    return found


def pack_all(hooks: Mapping[str, Hook], file: IO[bytes]) -> list[Attachment]:
    """Let each hook write at the end of `file`. Raises SnapshotError, OSError."""
    attachments = []
    for name, hook in sorted(hooks.items()):
        offset = file.seek(0, io.SEEK_END)
        with _errors_of(name, "pack()", SnapshotError, OSError):
            hook.pack(cast(BinaryIO, _Writer(file)))
        attachments.append(Attachment(name, offset, file.tell() - offset))
    return attachments


def check_hooks(hooks: Mapping[str, Hook], header: SnapshotHeader, name: object) -> None:
    """Raises SnapshotError if the snapshot `name` has data for a hook that this host lacks."""
    for attachment in header.attachments:
        if attachment.name not in hooks:
            raise SnapshotError(
                f"{name} holds data of the hook {attachment.name!r}; name it in RAFTLOG['SNAPSHOT_HOOKS'] of this node"
            )


def unpack_all(hooks: Mapping[str, Hook], header: SnapshotHeader, file: IO[bytes]) -> None:
    """Let each hook read its part of `file`. If a hook is missing, none is called. Raises SnapshotError, OSError."""
    check_hooks(hooks, header, file.name)
    for attachment in header.attachments:
        stream = io.BufferedReader(cast(io.RawIOBase, PartReader(file, attachment.offset, attachment.size)))
        with _errors_of(attachment.name, "unpack()", SnapshotError, OSError):
            hooks[attachment.name].unpack(cast(BinaryIO, stream))


@contextlib.contextmanager
def _errors_of(name: str, step: str, *passed_on: type[Exception]) -> Iterator[None]:
    """Turn a hook's errors, except `passed_on`, into SnapshotError. Others would end the thread, and so the node."""
    try:
        yield
    except passed_on:
        raise
    except Exception as error:
        problem = f"{type(error).__name__}: {error}"
        raise SnapshotError(f"RAFTLOG['SNAPSHOT_HOOKS'][{name!r}]: {step} failed: {problem}. Mend the hook") from error


class _Writer(io.RawIOBase):
    """The end of a file, as a stream of its own."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._start = file.tell()

    def writable(self) -> bool:
        return True

    def write(self, data: Buffer) -> int:  # type: ignore[override]
        return self._file.write(data)

    def tell(self) -> int:
        return self._file.tell() - self._start


class PartReader(io.RawIOBase):
    """`size` bytes of a file from `offset` on, as a stream of its own."""

    def __init__(self, file: IO[bytes], offset: int, size: int) -> None:
        self._file = file
        self._end = file.seek(offset) + size

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: bytearray) -> int:  # type: ignore[override]
        data = self._file.read(min(len(buffer), self._end - self._file.tell()))
        buffer[: len(data)] = data
        return len(data)
