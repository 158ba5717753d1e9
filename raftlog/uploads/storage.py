"""ReplicatedStorage keeps uploaded files in MEDIA_ROOT on every host (docs/howto/files.md; rule: files)."""

from __future__ import annotations

import io
import locale
import os
import tempfile
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import IO, Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured, SuspiciousFileOperation
from django.core.files import File
from django.core.files.storage import FileSystemStorage
from django.utils.deconstruct import deconstructible

from raftlog.client import effects, freshness, propose
from raftlog.client.in_command import in_command
from raftlog.client.node_log import log_for
from raftlog.django_internals.storage import allows_overwrite
from raftlog.exceptions import InsideTransaction
from raftlog.raft.server.table_marks import UPLOADS
from raftlog.uploads import propose as uploads
from raftlog.uploads.change import CHUNK_BYTES, TEMPORARY, FileChange, name_error

__all__ = ["ReplicatedStorage"]


@deconstructible(path="raftlog.files.ReplicatedStorage")
class ReplicatedStorage(FileSystemStorage):
    """A FileSystemStorage whose files are replicated to MEDIA_ROOT on every host.

    The class takes the same arguments. `location` must be MEDIA_ROOT or a directory under that directory. `save()` and
    `delete()` return once a majority has stored the change and this host has applied the change. They may be called
    inside `atomic()`, and are not rolled back with the transaction. Methods that read see every change that has
    returned on any host.

    In addition to the errors of FileSystemStorage, the methods raise:

    Raises:
        NotProposed: The cluster is unavailable, and nothing was changed.
        OutcomeUnknown: The call timed out, and may still take effect.
        ReadNotConfirmed: No leader has confirmed that this host's files are up to date.
        OSError: With ENOSPC, this host or a majority has no room for the file. Nothing was changed.
        InsideTransaction: A command has used the storage.
        SuspiciousFileOperation: A write would follow a symbolic link. Reads follow them, as in FileSystemStorage.
    """

    is_replicated = True

    # Reading

    def exists(self, name: str) -> bool:
        _wait_until_fresh()
        return super().exists(name)

    def listdir(self, path: str) -> tuple[list[str], list[str]]:
        _wait_until_fresh()
        directories, files = super().listdir(path)
        return directories, [name for name in files if not name.startswith(TEMPORARY)]

    def size(self, name: str) -> int:
        _wait_until_fresh()
        return super().size(name)

    def get_accessed_time(self, name: str) -> datetime:
        _wait_until_fresh()
        return super().get_accessed_time(name)

    def get_created_time(self, name: str) -> datetime:
        _wait_until_fresh()
        return super().get_created_time(name)

    def get_modified_time(self, name: str) -> datetime:
        _wait_until_fresh()
        return super().get_modified_time(name)

    def _open(self, name: str, mode: str = "rb") -> File[Any]:
        path = self.path(name)
        if _is_test():
            return super()._open(name, mode)  # type: ignore[misc, no-any-return]
        return _StoredFile(partial(self._open_file, path), mode)

    def _open_file(self, path: str, mode: str, buffering: int = -1, *arguments: Any, **options: Any) -> IO[Any]:
        _wait_until_fresh()
        if not set(mode) & set("wxa+"):
            return open(path, mode, buffering, *arguments, **options)
        if not set(mode) & set("wx"):
            raise io.UnsupportedOperation(
                f"{path} cannot be opened in mode {mode!r}, because a replicated file is only written as a whole. Read "
                "it, and write it again in mode 'w'"
            )
        if not Path(path).parent.is_dir():
            uploads.raise_for("ENOENT", path)
        self._put(path, [], overwrite="w" in mode)
        raw = _WrittenFile(path, partial(self._put, path, overwrite=True))
        if "b" in mode:
            return io.BufferedRandom(raw)
        return io.TextIOWrapper(io.BufferedRandom(raw), *arguments, **options)

    # Writing

    def save(self, name: str | None, content: IO[Any], max_length: int | None = None) -> str:
        """Work that is retried after a conflict gets the names of its first attempt again (rule: retries)."""
        work = effects.current()
        if work is None:
            return super().save(name, content, max_length)
        saved = work.history.saved_files.setdefault((self.location, name or content.name, max_length), {})
        earlier = (each for each, attempt in saved.items() if attempt < work.attempt and self._holds(each, content))
        stored = next(earlier, None) or super().save(name, content, max_length)
        saved[stored] = work.attempt
        return stored

    def _holds(self, name: str, content: IO[Any]) -> bool:
        _wait_until_fresh()  # the work that won the conflict may have overwritten or deleted the file
        if not (getattr(content, "seekable", bool)() and os.path.isfile(self.path(name))):
            return False
        with open(self.path(name), "rb") as file:
            chunks = _as_bytes(content if hasattr(content, "chunks") else File(content))
            return all(file.read(len(chunk)) == chunk for chunk in chunks) and not file.read(1)

    def _save(self, name: str, content: File[Any]) -> str:
        if in_command.get():
            raise _in_command()
        if _is_test():
            return super()._save(name, content)  # type: ignore[misc, no-any-return]
        path = self.path(name)
        self._name_in_log(path)
        directory = Path(path).parent
        if directory.is_file():
            raise FileExistsError(f"{directory} exists and is not a directory.")
        with self._upload(_size_of(content), overwrite=allows_overwrite(self)) as upload:
            upload.write(_as_bytes(content), path)
            refused = [name]
            while True:
                try:
                    upload.save(self._name_in_log(path), path)
                    return os.path.relpath(path, self.location)
                except FileExistsError:
                    name = self.get_available_name(name)
                    refused.append(name)
                    if refused.count(name) > 2:  # the file was removed by hand here, and other hosts still have it
                        name = self.get_alternative_name(*os.path.splitext(name))
                    path = self.path(name)

    def delete(self, name: str) -> None:
        if in_command.get():
            raise _in_command()
        if _is_test() or not name:
            return super().delete(name)
        path = self.path(name)
        _wait_until_fresh()
        if os.path.isdir(path) and any(self.listdir(name)):  # perhaps with files that the cluster does not have
            uploads.raise_for("ENOTEMPTY", path)
        return uploads.delete(self._name_in_log(path), path)

    def _put(self, path: str, chunks: Iterable[bytes], size: int = 0, *, overwrite: bool) -> None:
        name = self._name_in_log(path)
        with self._upload(size, overwrite=overwrite) as upload:
            upload.write(chunks, path)
            upload.save(name, path)

    def _upload(self, size: int, *, overwrite: bool) -> uploads.Upload:
        # The encoder does not check types, and an entry that cannot be decoded would stop every host.
        modes = self.file_permissions_mode, self.directory_permissions_mode
        file, directory = (None if mode is None else mode & 0o7777 for mode in modes)
        return uploads.Upload(
            FileChange("save", overwrite=bool(overwrite), file_mode=file, directory_mode=directory), size
        )

    def _is_in_media_root(self) -> bool:
        return bool(settings.MEDIA_ROOT) and Path(self.location).is_relative_to(os.path.abspath(settings.MEDIA_ROOT))

    def _name_in_log(self, path: str) -> bytes:
        """Return the name relative to MEDIA_ROOT, or raise if this thread must not write to that name."""
        if in_command.get():
            raise _in_command()
        if not self._is_in_media_root():
            raise ImproperlyConfigured(
                f"ReplicatedStorage replicates only files under MEDIA_ROOT, which is {str(settings.MEDIA_ROOT)!r}, but "
                f"its location is {self.location!r}. Set MEDIA_ROOT, and use it or a directory under it."
            )
        if "\0" in path:
            raise ValueError("embedded null byte")
        name = os.path.relpath(path, settings.MEDIA_ROOT)
        uploads.raise_for(name_error(os.fsencode(name)), path)
        if os.path.realpath(path) != os.path.join(os.path.realpath(settings.MEDIA_ROOT), name):
            raise SuspiciousFileOperation(f"{path} goes through a symbolic link, which other hosts lack. Remove it")
        return os.fsencode(name)


class _StoredFile(File):  # type: ignore[type-arg]
    """A File whose open() goes through the storage again. File's own would write to this host only."""

    def __init__(self, opener: Callable[..., IO[Any]], mode: str) -> None:
        super().__init__(opener(mode))
        self._opener, self.mode = opener, mode

    def open(self, mode: str | None = None, *args: Any, **kwargs: Any) -> _StoredFile:
        if self.closed:
            self.file = self._opener(mode or self.mode, *args, **kwargs)
        else:
            self.seek(0)
        return self


class _WrittenFile(io.FileIO):
    """A temporary file that is replicated when it is closed."""

    def __init__(self, path: str, put: Callable[[Iterable[bytes], int], None]) -> None:
        with tempfile.TemporaryFile(dir=settings.FILE_UPLOAD_TEMP_DIR) as file:
            super().__init__(os.dup(file.fileno()), "r+")
        self.name, self._put = path, put

    def close(self) -> None:
        if not self.closed:
            try:
                self.seek(0)
                self._put(iter(partial(self.read, CHUNK_BYTES), b""), os.fstat(self.fileno()).st_size)
            finally:
                super().close()


def _size_of(content: Any) -> int:
    """Return the size that `content` reports, or 0. A stream, for example, has none."""
    try:
        return int(content.size)
    except (AttributeError, TypeError, ValueError, OSError):
        return 0


def _as_bytes(content: Any) -> Iterator[bytes]:
    """Yield what FileSystemStorage would store.

    That class moves a temporary upload by its path. If an image tool has edited the file there, the open file object
    still has the original, or the start of the original in its buffer.
    """
    if hasattr(content, "temporary_file_path") and os.path.isfile(path := content.temporary_file_path()):
        if not getattr(content, "closed", True):
            content.flush()
        with open(path, "rb") as file:
            yield from iter(partial(file.read, CHUNK_BYTES), b"")
        return
    for chunk in content.chunks():
        yield chunk.encode(locale.getpreferredencoding(False)) if isinstance(chunk, str) else chunk


def _is_test() -> bool:
    """Return whether a project's tests are running without a node of their own. Their files are simply local."""
    if log_for(propose.limits().alias).is_inline:
        return True
    try:
        proposer = propose.current_session().proposer
    except propose.NodeOffLimits:
        return True
    return proposer.of_this_thread is not proposer  # a test cluster, whose nodes share one MEDIA_ROOT


def _wait_until_fresh() -> None:
    """Rule: fresh reads."""
    log = log_for(propose.limits().alias)
    if freshness.check(log, lambda lease: UPLOADS) is freshness.Freshness.UNKNOWN and not _is_test():
        freshness.wait(log)


def _in_command() -> InsideTransaction:
    return InsideTransaction(
        "A command cannot save or delete files, because it may be rolled back and run again. Save the file before you "
        "propose the command and pass its name, or do it in transaction.on_commit()."
    )
