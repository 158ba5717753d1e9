"""The one place where backups and archived entries enter and leave one of Django's STORAGES.

Django's storage API promises little. A backend may connect in its constructor, have one connection for all threads,
transform what it stores, or quote its password in an exception. BackupStorage hides those differences, encrypts and
decrypts, and distinguishes a damaged file from a storage that is down.
"""

import contextlib
import io
import os
import posixpath
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final, cast

from blake3 import blake3
from django.conf import settings as django_settings
from django.core.files import File
from django.core.files.storage import FileSystemStorage, InMemoryStorage, InvalidStorageError, Storage, storages

from raftlog.conf import Settings
from raftlog.contrib.backups import encryption, listing, local_files
from raftlog.contrib.backups.credentials import describe_error
from raftlog.contrib.backups.errors import BackupError, DamagedFile
from raftlog.raft.log.access import create_private
from raftlog.raft.log.large_files import Flusher, flush_file, open_flushed
from raftlog.snapshots.progress import Progress, ignore_progress
from raftlog.snapshots.published import HOW_TO_KEEP_PRIVATE, bucket_of, why_storage_is_published

COPY_BYTES: Final = 1 << 20


class BackupStorage:
    """A connection to STORAGES[alias], for one thread. It is opened on first use, and again after a failure.

    All methods convert the storage's own exceptions to BackupError.
    """

    def __init__(self, settings: Settings, alias: str) -> None:
        self.alias = alias
        self._settings = settings
        self._storage: Storage | None = None
        self._is_known_private = False

    def close(self) -> None:
        storage, self._storage = self._storage, None
        self._is_known_private = False
        with contextlib.suppress(Exception):
            storage.close()  # type: ignore[union-attr]  # as SFTPStorage has; it is not in Django's API

    def listdir(self, directory: str) -> tuple[list[str], list[str]]:
        """Return the directories and the files directly in `directory`, sorted. A missing directory is empty."""
        return self._call("list", directory, lambda: self._listdir(directory))

    def save(self, path: str, source: BinaryIO) -> None:
        """Store all of `source` under `path`, which must be a new name, and check that it has arrived."""
        self._call("save", path, lambda: self._save(path, source))

    def read(self, path: str) -> bytes:
        """Return the decrypted content of a small file. Raises the same errors as fetch()."""
        content = io.BytesIO()
        self._call("read", path, lambda: self._download(path, content, ignore_progress))
        return content.getvalue()

    def fetch(self, path: str, target: Path, on_progress: Progress = ignore_progress) -> None:
        """Copy the decrypted content of a file to `target`, which only its owner can read.

        Raises:
            DamagedFile: The file is missing, or it is encrypted and has been truncated or modified.
            KeyUnavailable: This host cannot decrypt the file.
            BackupError: The storage or the local disk has failed.
        """

        def copy() -> None:
            create_private(target)
            try:
                with open_flushed(target, "wb") as file:
                    self._download(path, file, on_progress)
            except BaseException:
                target.unlink(missing_ok=True)
                raise

        self._call("copy", f"{path} to {target}", copy)

    def size(self, path: str) -> int:
        """Return the number of bytes that the file occupies in the storage."""
        return self._call("measure", path, lambda: self._reported_size(path) or self._read_back(path)[0])

    def delete(self, path: str) -> None:
        """Delete the file if it exists."""
        self._call("delete", path, lambda: self._delete(path))

    # The connection

    def _call[Result](self, action: str, subject: str, operation: Callable[[], Result]) -> Result:
        storage = None
        try:
            storage = self._connected()
            return operation()
        except BackupError as error:
            failure = type(error)(str(error))
        except InvalidStorageError as error:
            failure = BackupError(
                f"STORAGES has no {self.alias!r}, or it cannot be used ({describe_error(error, storage)}). Correct "
                "STORAGES in the settings, or name another storage"
            )
        except Exception as error:  # noqa: BLE001 - each backend has its own exceptions
            failure = BackupError(
                f"storage {self.alias!r} cannot {action} {subject}: {describe_error(error, storage)}. Check that the "
                "storage is reachable and writable, and try again"
            )
        if type(failure) is BackupError:
            self.close()
        # Inside the handler, Python would attach the original exception, which may quote a password (rule: secrets).
        raise failure

    def _connected(self) -> Storage:
        if self._storage is None:
            self._storage = _create_storage(self.alias)
        return self._storage

    def _listdir(self, directory: str) -> tuple[list[str], list[str]]:
        storage = self._connected()
        try:
            return listing.children(storage, directory)
        except FileNotFoundError as error:
            # An object store has no directories that could be missing.
            if bucket_of(storage) is None and self._is_missing(directory, error):
                return [], []
            raise

    def _is_missing(self, path: str, error: Exception) -> bool:
        """Return whether `error` was raised because `path` does not exist."""
        if isinstance(error, FileNotFoundError):
            # The missing file could also be a local one, such as an SSH key.
            return error.filename is None or Path(error.filename).name in path.split("/")
        if isinstance(error, OSError | BackupError):
            return False
        # AzureStorage raises its library's exceptions, so only a successful listing can rule out an outage.
        self.close()
        with contextlib.suppress(Exception):
            directory, name = posixpath.split(path)
            return name not in listing.children(self._connected(), directory)[1]
        return False

    def _delete(self, path: str) -> None:
        try:
            self._connected().delete(path)
        except Exception as error:
            if not self._is_missing(path, error):
                raise

    # Saving

    def _save(self, path: str, source: BinaryIO) -> None:
        storage = self._connected()
        self._refuse_published(storage)
        with encryption.encrypted(source, self._settings) as content:
            if isinstance(storage, FileSystemStorage):
                local_files.make_private_directory(storage, posixpath.dirname(path), self._settings)
            saved = path
            try:
                saved = self._upload(path, content)
                if saved != path:
                    raise BackupError(
                        f"storage {self.alias!r} saved {path} as {saved}. Use a storage that keeps the names of files"
                    )
                self._check_stored(path, content)
                if isinstance(storage, FileSystemStorage):
                    local_files.make_private_and_durable(storage, path, self._settings)
            except BaseException:
                self.close()
                with contextlib.suppress(Exception):
                    self._connected().delete(saved)
                raise

    def _refuse_published(self, storage: Storage) -> None:
        if self._is_known_private:
            return
        if reason := why_storage_is_published(self.alias, self._settings.cluster, storage):
            raise BackupError(
                f"nothing is stored, because {reason}, so the site could publish the backups. {HOW_TO_KEEP_PRIVATE}"
            )
        self._is_known_private = True

    def _upload(self, path: str, content: BinaryIO) -> str:
        """Return the name under which the storage has saved the file.

        SFTPStorage fails if another connection creates a directory just after it has found that missing.
        That can happen once for each level of the path.
        """
        flusher = Flusher(partial(self._flush_if_local, path))
        for _ in path.split("/"):
            try:
                return self._connected().save(path, _Upload(content, path, flusher))
            except Exception as error:
                if content.closed or content.tell() > 0 or not _may_be_existing_directory(error):
                    raise
            self.close()
            self._delete(path)
        return self._connected().save(path, _Upload(content, path, flusher))

    def _flush_if_local(self, path: str) -> None:
        storage = self._connected()
        if isinstance(storage, FileSystemStorage):
            flush_file(storage.path(path))

    def _check_stored(self, path: str, content: BinaryIO) -> None:
        size = content.seek(0, os.SEEK_END)
        if self._reported_size(path) == size:
            return
        # A storage that compresses or encrypts reports the size of the stored form.
        stored_size, stored_digest = self._read_back(path)
        content.seek(0)
        if (stored_size, stored_digest) != _size_and_digest(content):
            raise BackupError(
                f"{path} was stored incompletely or modified: storage {self.alias!r} was given {size} bytes, and "
                f"returns {stored_size} bytes that differ from them. Check the storage's quota and log, and try again"
            )

    # Reading

    def _reported_size(self, path: str) -> int | None:
        try:
            return self._connected().size(path)
        except NotImplementedError:
            return None

    def _read_back(self, path: str) -> tuple[int, bytes]:
        with contextlib.closing(self._connected().open(path, "rb")) as file:
            return _size_and_digest(file)

    def _download(self, path: str, target: BinaryIO, on_progress: Progress) -> None:
        try:
            total = self._reported_size(path) or 0
            with contextlib.closing(self._connected().open(path, "rb")) as file:
                download = _Download(file, total, on_progress)
                try:
                    encryption.copy_decrypted(io.BufferedReader(download, COPY_BYTES), target, self._settings, path)
                except DamagedFile:
                    self._refuse_interrupted(path, download)
                    raise
                self._refuse_interrupted(path, download)
        except Exception as error:
            if self._is_missing(path, error):
                raise DamagedFile(f"{path} is missing from storage {self.alias!r}. Use another backup") from None
            raise

    def _refuse_interrupted(self, path: str, download: _Download) -> None:
        """Raise ConnectionError if a download has ended early because its connection was lost.

        A lost connection can look like the end of the file, but a second attempt would not end at the same byte.
        """
        if download.has_ended and download.received < download.total and self._read_back(path)[0] != download.received:
            raise ConnectionError(f"the download ended after {download.received} of {download.total} bytes")


class _Upload(File):  # type: ignore[type-arg]  # generic only in the stubs
    """The whole of a file, which stays open even if the storage closes it."""

    def __init__(self, content: BinaryIO, name: str, flusher: Flusher) -> None:
        super().__init__(content, name)
        self.size = content.seek(0, os.SEEK_END)
        content.seek(0)
        self._flusher = flusher

    def chunks(self, chunk_size: int | None = None) -> Iterator[bytes]:
        for chunk in super().chunks(chunk_size):
            yield chunk
            self._flusher.wrote(len(chunk))

    def close(self) -> None:
        pass


class _Download(io.RawIOBase):
    """Reads a stored file and reports the progress."""

    def __init__(self, file: File[bytes], total: int, on_progress: Progress) -> None:
        self.total = total
        self.received = 0
        self.has_ended = False
        self._file = file
        self._on_progress = on_progress

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        block = self._file.read(len(buffer))
        if not block:
            self.has_ended = True
            return 0
        buffer[: len(block)] = block
        self.received += len(block)
        self._on_progress(self.received, max(self.total, self.received))
        return len(block)


def _create_storage(alias: str) -> Storage:
    """Return a new instance, because all threads share the one in `storages`, and with it its connection."""
    if alias not in django_settings.STORAGES:
        raise InvalidStorageError(f"the aliases are {', '.join(django_settings.STORAGES)}")
    storage: Any = storages.create_storage(django_settings.STORAGES[alias])
    if hasattr(storage, "is_replicated"):
        raise BackupError(f"STORAGES[{alias!r}] is replicated, so backups would contain each other: name another one")
    if isinstance(storage, InMemoryStorage):  # a new one would be empty
        return storages[alias]
    if getattr(storage, "max_memory_size", None) == 0:  # in django-storages, 0 keeps a whole download in memory
        storage.max_memory_size = COPY_BYTES
    return cast(Storage, storage)


def _may_be_existing_directory(error: Exception) -> bool:
    """Return whether the error may mean that a directory already exists.

    SFTP has no code for that, and reports a general failure.
    """
    return isinstance(error, FileExistsError) or (type(error) is OSError and error.errno is None)


def _size_and_digest(file: BinaryIO | File[bytes]) -> tuple[int, bytes]:
    size = 0
    digest = blake3()
    while block := file.read(COPY_BYTES):
        size += len(block)
        digest.update(block)
    return size, digest.digest()
