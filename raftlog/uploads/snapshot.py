"""The replicated files in a snapshot, exactly as they were at the snapshot's index (rule: files).

The attachment is a sequence of frames, each a length and that many bytes. The attachment has three lists, each ended by
an empty frame: the catalog's results, the catalog's files, and their contents. A content is a header and its chunks,
ended in the same way. Unlike a tar file, this can hold a file whose size changes during the read.

Any process may pack, while the node applies entries. Only a stopped node, or the node itself, may unpack or adopt.
"""

from __future__ import annotations

import contextlib
import io
import logging
import os
import sqlite3
import stat
import sys
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor, ThreadPoolExecutor, wait
from functools import partial
from pathlib import Path
from typing import IO, Any, Final, NamedTuple

import msgspec
from django.conf import settings

from raftlog.exceptions.storage import SnapshotError
from raftlog.raft.log.data_directory import replace_file
from raftlog.raft.log.filesystem import RealFileSystem, sync_file
from raftlog.raft.log.large_files import FLUSH_BYTES
from raftlog.uploads.catalog import INCOMPLETE_MARKER, has_catalog, has_lost_catalog, locked, open_catalog
from raftlog.uploads.change import CHUNK_BYTES, MAX_NAME_BYTES, TEMPORARY, name_error
from raftlog.uploads.media import Media, is_configured, is_placeholder, local_storages
from raftlog.utils.log_fields import log_fields

if sys.platform != "win32":  # see conf/platforms.py
    import fcntl

logger = logging.getLogger("raftlog.snapshots")

MIN_LOST_FILES: Final = 3
LOSS_MARKER: Final = "loss"  # a file beside the catalog, with the index at which the node has noticed a loss
BATCH_FILES: Final = 64  # that are unpacked before any of them is synced
SYNC_THREADS: Final = 8
# The last column is the name under which an unfinished upload has been saved since.
_FILES_AT: Final = (
    "SELECT content, iif(placed <= :index, name, NULL), size, began_at, iif(placed <= :index, placed, NULL), name "
    "FROM files WHERE coalesce(content, placed) <= :index AND (removed IS NULL OR removed > :index) ORDER BY name"
)
_decode_header = msgspec.msgpack.Decoder(tuple[int, bytes | None, int, int]).decode  # content, name, mode, mtime


@contextlib.contextmanager
def _catalog_of(media: Media) -> Iterator[sqlite3.Connection]:
    """Yield the catalog inside a transaction. Raises SnapshotError, OSError."""
    try:
        with contextlib.closing(open_catalog(media)) as catalog, catalog:
            catalog.execute("BEGIN")
            yield catalog
    except sqlite3.Error as error:
        raise SnapshotError(f"the catalog of files in {media.directory} cannot be used: {error}") from error


def contents_kept(data_dir: Path) -> contextlib.AbstractContextManager[None]:
    """Keep the node from freeing deleted files. Enter this before the snapshot's transaction begins."""
    return locked(data_dir, fcntl.LOCK_SH) if os.access(data_dir, os.R_OK) else contextlib.nullcontext()


def total_bytes(data_dir: Path) -> int:
    if not has_catalog(data_dir):
        return 0
    with _catalog_of(Media(data_dir, settings.MEDIA_ROOT)) as catalog:
        return int(catalog.execute("SELECT total(size) FROM files WHERE removed IS NULL").fetchone()[0])


def describe_loss(media: Media) -> str:
    """Return a sentence if this host has lost its MEDIA_ROOT or catalog, or else "". Raises SnapshotError, OSError.

    A few missing files do not count, because applications remove some by their paths. Placeholders and the files that
    were saved after note_loss() prove nothing, because even an empty directory gets them.
    """
    if has_lost_catalog(media.directory.parent):
        return (
            f"the catalog of files in {media.directory} was deleted, so this host's snapshots and backups would lack "
            "uploaded files. Stop the node, and run `manage.py raft repair --database --from-peers`"
        )
    if not has_catalog(media.directory.parent):
        return ""
    try:
        noticed_at = int((media.directory / LOSS_MARKER).read_bytes())
    except FileNotFoundError:
        noticed_at = sys.maxsize
    with _catalog_of(media) as catalog:
        oldest = "SELECT name FROM files WHERE content AND placed <= ? AND removed IS NULL ORDER BY content LIMIT 100"
        names = [name for (name,) in catalog.execute(oldest, [noticed_at]) if not is_placeholder(name)]
        if len(names) < MIN_LOST_FILES or any(map(media.mode_of, names)):
            return _describe_hidden_file(media, catalog, noticed_at)
    return (
        f"{media.root} lacks all of the cluster's {len(names)} oldest files, such as {os.fsdecode(names[0])!r}. Stop "
        "the node, and put that directory back or run `manage.py raft repair --database --from-peers`. If they were "
        "removed on purpose, delete them through the storage"
    )


def _describe_hidden_file(media: Media, catalog: sqlite3.Connection, noticed_at: int) -> str:
    """A volume that is mounted late has the old files, but hides those that the node has written in the meantime."""
    later = "SELECT name, size, began_at FROM files WHERE content AND placed > ? AND removed IS NULL"
    for name, size, began_at in catalog.execute(later, [noticed_at]).fetchall():
        found = media.path(name).lstat() if media.mode_of(name) else None
        if found is None or found.st_size != size or found.st_mtime_ns < began_at * 1000:
            return (
                f"{media.root} lacks the current {os.fsdecode(name)!r}, which arrived while this host was without its "
                "files. Stop the node, and copy the files of that time from below the mount point, or run `manage.py "
                "raft repair --database --from-peers`"
            )
    return ""


def note_loss(media: Media, index: int) -> str:
    """Like describe_loss(), but record when a loss begins and ends. The node has applied the files up to `index`."""
    loss, marker, file_system = describe_loss(media), media.directory / LOSS_MARKER, RealFileSystem()
    if not loss:
        marker.unlink(missing_ok=True)
    elif media.directory.exists() and not marker.exists():
        replace_file(file_system, str(marker), str(index).encode())
        file_system.sync_directory(str(media.directory))
    return loss


class FilesSection(NamedTuple):
    """The `size` bytes of a snapshot, from `offset`, that have the files as of entry `log_index`."""

    log_index: int
    offset: int
    size: int  # 0 if there have never been any files


# Packing


def pack_files(media: Media, index: int, file: IO[bytes]) -> None:
    """Append the files as of `index` to `file`, unless there have never been any. Raises SnapshotError, OSError."""
    if loss := describe_loss(media):
        raise SnapshotError(loss)
    if not has_catalog(media.directory.parent):
        return
    file.seek(0, io.SEEK_END)
    encode = msgspec.msgpack.encode
    with _catalog_of(media) as catalog:
        [(horizon,)] = catalog.execute("SELECT horizon FROM position")
        if index < horizon:
            raise SnapshotError(
                f"the database is at entry {index}, but this host has its files only from entry {horizon} on. Run the "
                "node until it has caught up, and try again"
            )
        _write_list(file, map(encode, catalog.execute("SELECT * FROM results WHERE entry <= ?", [index])))
        rows = partial(catalog.execute, _FILES_AT, {"index": index})
        _write_list(file, (encode([*row[:5], media.mode_of(row[1]) if row[0] is None else 0]) for row in rows()))
        for content, name, *_, latest_name in rows():
            if content is not None and (source := media.open(content, latest_name)):
                with source:
                    found = os.fstat(source.fileno())
                    _write(file, encode([content, name, found.st_mode, found.st_mtime_ns]))
                    _write_list(file, iter(partial(source.read, CHUNK_BYTES), b""))
            elif content is not None:
                text = "%s was removed from this host without the storage, and is missing from the snapshot"
                path = media.path(latest_name) if latest_name else media.contents / str(content)
                logger.warning(text, path, extra=log_fields("file_missing", about=str(path)))
        _write(file, b"")


def _write(file: IO[bytes], frame: bytes) -> None:
    file.write(len(frame).to_bytes(4, "big"))
    file.write(frame)


def _write_list(file: IO[bytes], frames: Iterable[bytes]) -> None:
    for frame in frames:
        _write(file, frame)
    _write(file, b"")


# Unpacking


def unpack_files(
    media: Media,
    path: Path,
    section: FilesSection,
    on_progress: Callable[[int, int], object] = lambda done, total: None,
    *,
    had_files: bool,
) -> None:
    """Replace MEDIA_ROOT and the catalog from a verified snapshot. Raises SnapshotError, OSError; repeat the call then.

    Nothing happens if neither the snapshot nor this host (`had_files`) has ever had replicated files.
    """
    if not (section.size or had_files):
        return
    with locked(media.directory.parent, fcntl.LOCK_EX), path.open("rb") as file, _catalog_of(media) as catalog:
        check_root(media)
        file.seek(section.offset)

        def frames() -> Iterator[bytes]:
            on_progress(file.tell() - section.offset, section.size)
            return iter(lambda: file.read(int.from_bytes(file.read(4), "big")) if section.size else b"", b"")

        def rows() -> Iterator[Any]:
            return map(msgspec.msgpack.decode, frames())

        _start_over(catalog, section.log_index)
        catalog.executemany("INSERT INTO results VALUES (?, ?, ?, ?, ?)", rows())
        directories = []
        for *row, mode in rows():
            if row[1] is not None and name_error(row[1]):
                raise SnapshotError(f"{row[1]!r} in {path} is not a name under MEDIA_ROOT: use another snapshot")
            catalog.execute("INSERT INTO files VALUES (?, ?, ?, ?, ?, NULL)", row)
            if row[0] is None:
                directories.append((row[1], mode or None))
        _remove_others(media, catalog)
        for name, mode in directories:
            media.make_directory(name, mode, is_new=True)
        _unpack_contents(media, catalog, frames)
        (media.directory / LOSS_MARKER).unlink(missing_ok=True)
    (media.directory / INCOMPLETE_MARKER).unlink(missing_ok=True)


def _unpack_contents(media: Media, catalog: sqlite3.Connection, frames: Callable[[], Iterator[bytes]]) -> None:
    for left in media.contents.iterdir():
        left.unlink()
    directories = set()
    with ThreadPoolExecutor(SYNC_THREADS, thread_name_prefix="raftlog-sync") as pool:
        headers = frames()
        while batch := _write_batch(media, headers, frames, pool):
            for content, name in batch:
                if name is not None and _is_directory(catalog, "files", name) is False:
                    media.move(content, name, replaces=_is_directory(catalog, "old", name) is False)
                    directories.add(os.path.dirname(name))
    for directory in (*map(media.path, directories), media.contents):
        RealFileSystem().sync_directory(str(directory))


def _write_batch(
    media: Media, headers: Iterator[bytes], frames: Callable[[], Iterator[bytes]], pool: Executor
) -> list[tuple[int, bytes | None]]:
    """Make the next few contents durable, and return them with their names.

    Concurrent syncs share a commit of the file system's journal. The files stay open until then, because a new
    descriptor might not learn that a write has failed.
    """
    batch, descriptors, size = [], [], 0
    with contextlib.ExitStack() as stack:
        for content, name, mode, modified in map(_decode_header, headers):
            file = stack.enter_context(media.writing(content, 0, frames(), mode, modified))
            batch.append((content, name))
            descriptors.append(file.fileno())
            size += file.tell()
            if len(batch) == BATCH_FILES or size >= FLUSH_BYTES:
                break
        for sync in wait([pool.submit(sync_file, descriptor) for descriptor in descriptors]).done:
            sync.result()
    return batch


def _start_over(catalog: sqlite3.Connection, index: int) -> None:
    catalog.execute("UPDATE position SET applied = :index, horizon = :index", {"index": index})
    catalog.execute("CREATE TEMP TABLE old (name blob PRIMARY KEY, content, removed)")
    catalog.execute("INSERT INTO old SELECT name, content, NULL FROM files WHERE name IS NOT NULL AND removed IS NULL")
    catalog.execute("DELETE FROM files")
    catalog.execute("DELETE FROM results")


def _is_directory(catalog: sqlite3.Connection, table: str, name: bytes) -> bool | None:
    """Return None if `table` does not have the name."""
    rows = catalog.execute(f"SELECT content FROM {table} WHERE name = ? AND removed IS NULL", [name]).fetchall()
    return rows[0][0] is None if rows else None


def _remove_others(media: Media, catalog: sqlite3.Connection) -> None:
    """Delete what the cluster has deleted, and move aside what it never had, except for links and placeholders."""
    emptied = []
    for name, found in media.walk():
        is_directory = stat.S_ISDIR(found.st_mode)
        if _is_directory(catalog, "files", name) == is_directory:
            continue
        if is_directory:
            emptied.append(name)
        elif _is_directory(catalog, "old", name) is False or _is_temporary(name):
            media.remove(name)
        elif not (stat.S_ISLNK(found.st_mode) or is_placeholder(name)):
            media.move_aside(name)
    for name in reversed(emptied):
        media.remove(name)


def _is_temporary(name: bytes) -> bool:
    return os.path.basename(name).startswith(TEMPORARY.encode())


def check_root(media: Media) -> None:
    """Create MEDIA_ROOT.

    Raises OSError unless the node can use it, and the directory holds nothing else of the project's.
    """
    media.make_root()
    root = media.root.resolve()
    if not os.access(root, os.R_OK | os.W_OK | os.X_OK):
        raise PermissionError(f"this user cannot write to MEDIA_ROOT, {root}: give it to the user that runs the node")
    databases = [each.get("NAME", "") for each in settings.DATABASES.values() if "lite" in each.get("ENGINE", "")]
    others = [each.location for each in local_storages() if not hasattr(each, "is_replicated") and each.base_location]
    for path in (media.directory.parent, *filter(os.path.isfile, databases), *(others if is_configured() else ())):
        if Path(path).resolve().is_relative_to(root):
            raise OSError(
                f"MEDIA_ROOT, {root}, contains {path}, which belongs to DATA_DIR, DATABASES or another of STORAGES. "
                "Move that elsewhere or, if it is a storage, make it a ReplicatedStorage, so that MEDIA_ROOT holds "
                "only uploaded files that are replicated"
            )


def lock_root(media: Media) -> contextlib.ExitStack:
    """Check MEDIA_ROOT, and lock it until the result is closed. Raises OSError.

    A second node, or a restore, would put older files in the place of those of the node that has the lock.
    """
    check_root(media)
    stack = contextlib.ExitStack()
    try:
        stack.enter_context(locked(media.root, fcntl.LOCK_EX | fcntl.LOCK_NB))
    except BlockingIOError:
        raise OSError(f"another node uses {media.root}: give each node a MEDIA_ROOT of its own") from None
    return stack


# Adopting


def existing_files(media: Media) -> Iterator[tuple[bytes, os.stat_result]]:
    """Yield what is in MEDIA_ROOT, except links to files.

    Raises SnapshotError if that content cannot be replicated, OSError.
    """
    for name, found in media.walk():
        if _is_temporary(name) or (stat.S_ISLNK(found.st_mode) and not media.path(name).is_dir()):
            continue
        if name_error(name):
            raise SnapshotError(f"{media.path(name)} has a name of more than {MAX_NAME_BYTES} bytes: rename it")
        if not (stat.S_ISREG(found.st_mode) or stat.S_ISDIR(found.st_mode)):
            raise SnapshotError(
                f"{media.path(name)} is a symbolic link to a directory or a special file, which cannot be replicated: "
                "replace it with a copy, or remove it"
            )
        yield name, found


def adopt_files(media: Media, index: int, on_file: Callable[[int], object] = lambda count: None) -> None:
    """Make what is in MEDIA_ROOT the cluster's files at `index`. Raises SnapshotError, OSError."""
    with _catalog_of(media) as catalog:
        _start_over(catalog, index)
        for number, (name, found) in enumerate(existing_files(media), 1):
            content, size = (None, 0) if stat.S_ISDIR(found.st_mode) else (-number, found.st_size)
            catalog.execute("INSERT INTO files VALUES (?, ?, ?, 0, ?, NULL)", (content, name, size, index))
            on_file(number)
    (media.directory / INCOMPLETE_MARKER).unlink(missing_ok=True)
