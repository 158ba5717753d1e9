"""Hooks that add state from outside the database to snapshots: RAFTLOG["SNAPSHOT_HOOKS"] (docs/howto/files.md).

A hook packs its state after the snapshot's transaction has begun, so the state is at least as recent as the rows that
refer to it. The state is unpacked before the database is replaced, and again if the node crashes between the two.

pack() runs on the node's `snapshots` or `backup` thread, or in a subcommand. unpack() is called by the apply thread
and by `raft restore`. There is no locking, so pack() may overlap with another pack() or with unpack(). A hook class is
instantiated for each snapshot, whereas a hook object is shared and must be thread-safe.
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
from raftlog.snapshots.media import ATTACHMENT
from raftlog.storage.filesystem import Buffer


class Hook(Protocol):
    """The interface of a hook. RAFTLOG["SNAPSHOT_HOOKS"] names such an object, or its class."""

    def pack(self, stream: BinaryIO) -> None:
        """Write the state to `stream`. Use only write(), because the stream is a section of a larger file."""

    def unpack(self, stream: BinaryIO) -> None:
        """Replace the state with what pack() wrote. May be called more than once with the same data."""


def load_hooks() -> dict[str, Hook]:
    """Return the hooks by name. Raises SnapshotError if one cannot be imported or instantiated, or lacks a method."""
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
                f"RAFTLOG['SNAPSHOT_HOOKS'][{name!r}]: {path!r} must define both pack(stream) and unpack(stream)"
            )
        found[name] = cast(Hook, hook)
    return found


def pack_all(hooks: Mapping[str, Hook], file: IO[bytes]) -> list[Attachment]:
    """Append each hook's data to `file`. Raises SnapshotError, OSError."""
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
        if attachment.name not in (*hooks, ATTACHMENT):
            raise SnapshotError(
                f"{name} contains data for the hook {attachment.name!r}; add it to this node's "
                "RAFTLOG['SNAPSHOT_HOOKS']"
            )


def unpack_all(hooks: Mapping[str, Hook], header: SnapshotHeader, file: IO[bytes]) -> None:
    """Pass each hook its section of `file`. If any hook is missing, none is called. Raises SnapshotError, OSError."""
    check_hooks(hooks, header, file.name)
    for attachment in header.attachments:
        if attachment.name == ATTACHMENT:
            continue
        stream = io.BufferedReader(cast(io.RawIOBase, PartReader(file, attachment.offset, attachment.size)))
        with _errors_of(attachment.name, "unpack()", SnapshotError, OSError):
            hooks[attachment.name].unpack(cast(BinaryIO, stream))


@contextlib.contextmanager
def _errors_of(name: str, step: str, *passed_on: type[Exception]) -> Iterator[None]:
    """Convert a hook's exceptions, except `passed_on`, to SnapshotError. Any other type would stop the node."""
    try:
        yield
    except passed_on:
        raise
    except Exception as error:
        problem = f"{type(error).__name__}: {error}"
        raise SnapshotError(f"RAFTLOG['SNAPSHOT_HOOKS'][{name!r}]: {step} failed: {problem}. Fix the hook") from error


class _Writer(io.RawIOBase):
    """A stream that appends to a file and reports positions relative to its own start."""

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
    """A stream over `size` bytes of a file, starting at `offset`."""

    def __init__(self, file: IO[bytes], offset: int, size: int) -> None:
        self._file = file
        self._end = file.seek(offset) + size

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: bytearray) -> int:  # type: ignore[override]
        data = self._file.read(min(len(buffer), self._end - self._file.tell()))
        buffer[: len(data)] = data
        return len(data)
