"""Applies FILE entries, each in one transaction of the catalog, which commits after MEDIA_ROOT has been synced.

After a crash in between, the entry gets the same result again and repeats its changes (rule: files).
"""

from __future__ import annotations

import sqlite3
import stat
import sys
from collections.abc import Iterator
from typing import Any, Final

from raftlog.apply.batch import Entry
from raftlog.apply.metadata.sessions import MAX_SEQUENCE
from raftlog.exceptions.consensus import MalformedEntry
from raftlog.raft.consensus.entries import HEADER_BYTES, KEY, client_header
from raftlog.raft.server.ports import APPLIED, Outcome
from raftlog.uploads.catalog import has_catalog, locked, open_catalog
from raftlog.uploads.change import FileChange, decode_change, name_error, parents_of
from raftlog.uploads.media import Media, is_placeholder

if sys.platform != "win32":  # see conf/platforms.py
    import fcntl

MISSING: Final = "is missing"
UNKNOWN: Final = "was not saved through the storage"
UPLOAD_TTL: Final = 24 * 3600 * 1_000_000  # microseconds of log time, after which an unfinished upload is removed


class FileMachine:
    """Not thread-safe. Methods raise OSError and sqlite3.Error, which are never a result. Call them again later."""

    def __init__(self, media: Media) -> None:
        self.media = media
        self._catalog: sqlite3.Connection | None = None

    @property
    def exists(self) -> bool:
        """Whether this host has ever had replicated files."""
        return has_catalog(self.media.directory.parent)

    @property
    def catalog(self) -> sqlite3.Connection:
        self._catalog = self._catalog or open_catalog(self.media)
        return self._catalog

    def close(self) -> None:
        catalog, self._catalog = self._catalog, None
        if catalog is not None:
            catalog.close()

    @property
    def applied(self) -> int:
        """An index up to which all FILE entries have been applied."""
        return int(self._one("SELECT applied FROM position")[0])

    def passed(self, index: int) -> None:
        """Record that there are no further FILE entries up to `index`, so that a restart need not look for them."""
        if self.exists and index > self.applied:
            with self.catalog:
                self._one("UPDATE position SET applied = ?", index)

    def apply(self, entry: Entry) -> Outcome:
        """Also raises InvalidEntry, if only a newer release can apply the entry."""
        try:
            _, session, sequence, below = client_header(entry.payload)
            change = decode_change(memoryview(entry.payload)[HEADER_BYTES:])
            if max(sequence, below) > MAX_SEQUENCE:
                raise MalformedEntry(f"a sequence is above {MAX_SEQUENCE}")
        except MalformedEntry:  # a repetition fails in the same way, so the result is not stored
            return Outcome(entry.payload[KEY], APPLIED, entry.index, b"EINVAL")
        with self.catalog:
            self._one("UPDATE position SET applied = max(applied, ?)", entry.index)
            if self._one("SELECT 1 FROM results WHERE session = ? AND below > ?", session, sequence):
                at, result = 0, "ETIMEDOUT"  # the entry's caller no longer waits
            elif known := self._one(
                "SELECT entry, result FROM results WHERE session = ? AND sequence = ?", session, sequence
            ):
                at, result = known
            else:
                at, result = entry.index, self._run(change, entry)
                self._one("INSERT INTO results VALUES (?, ?, ?, ?, ?)", at, session, sequence, below, result)
        return Outcome(entry.payload[KEY], APPLIED, at, result.encode())

    def _run(self, change: FileChange, entry: Entry) -> str:
        self.media.make_root()
        content = change.upload or entry.index
        self._one(
            "UPDATE files SET removed = ? WHERE name IS NULL AND removed IS NULL AND (began_at < ? OR content = ?)",
            *(entry.index, entry.log_time - UPLOAD_TTL, content if change.action == "discard" else None),
        )
        if change.action == "discard":
            return ""
        if change.action == "delete":
            return name_error(change.name) or self._delete(change.name, entry.index)
        if change.offset > (self._one("SELECT size FROM files WHERE content = ?", change.upload) or (0,))[0]:
            # The change would leave a gap, which looks like a damaged disk.
            return "ETIMEDOUT" if change.upload else "EINVAL"
        if not change.upload:
            self._one("INSERT INTO files VALUES (?, NULL, 0, ?, NULL, NULL)", content, entry.log_time)
        elif not self._one("SELECT 1 FROM files WHERE content = ? AND name IS NULL AND removed IS NULL", content):
            return "ETIMEDOUT"
        self.media.write(content, change.offset, [change.data], change.file_mode, entry.log_time * 1000)
        self._one("UPDATE files SET size = ? WHERE content = ?", change.offset + len(change.data), content)
        return "" if change.action == "write" else name_error(change.name) or self._save(change, content, entry.index)

    def _save(self, change: FileChange, content: int, index: int) -> str:
        name, old = change.name, self._find(change.name)
        if self._is_below_a_file(name):
            return "ENOTDIR"
        if old and not change.overwrite:
            return "EEXIST"
        if old and old[0] is None:
            return "EISDIR"
        for parent in parents_of(name):
            if is_new := not self._find(parent):
                self._one("INSERT INTO files VALUES (NULL, ?, 0, 0, ?, NULL)", parent, index)
            self.media.make_directory(parent, change.directory_mode, is_new=is_new)
        self._retire(name, index)
        self._one("UPDATE files SET name = ?, placed = ? WHERE content = ?", name, index, content)
        self.media.place(content, name, replaces=bool(old))
        return ""

    def _delete(self, name: bytes, index: int) -> str:
        if self._is_below_a_file(name):
            return "ENOTDIR"
        # "0" is the byte after "/".
        if self._one("SELECT 1 FROM files WHERE name > ? AND name < ? AND removed IS NULL", name + b"/", name + b"0"):
            return "ENOTEMPTY"
        self._retire(name, index)
        self.media.remove(name)
        return ""

    def _retire(self, name: bytes, index: int) -> None:
        if (old := self._find(name)) and old[0] is not None:
            self.media.keep(name, old[0])
        self._one("UPDATE files SET removed = ? WHERE name = ? AND removed IS NULL", index, name)

    def _is_below_a_file(self, name: bytes) -> bool:
        return any(found and found[0] is not None for found in map(self._find, parents_of(name)))

    def _find(self, name: bytes) -> Any:
        """Return (content,), or None if there is no such file or directory."""
        return self._one("SELECT content FROM files WHERE name = ? AND removed IS NULL", name)

    def local_change(self, name: bytes) -> str:
        """Say how the file `name` in MEDIA_ROOT differs from the catalog, or return "". Contents are not compared."""
        if is_placeholder(name):
            return ""
        sql = "SELECT size FROM files WHERE name = ? AND removed IS NULL AND content IS NOT NULL"
        known = self.exists and self._one(sql, name)
        if not stat.S_ISREG(self.media.mode_of(name)):
            return MISSING if known else ""
        if not known:
            return UNKNOWN
        size = self.media.path(name).stat().st_size
        return "" if size == known[0] else f"has {size:,} bytes instead of {known[0]:,}"

    def names(self) -> Iterator[bytes]:
        """Yield the names of all files and directories, without keeping a transaction open."""
        sql, last = "SELECT name FROM files WHERE removed IS NULL AND name > ? ORDER BY name LIMIT 1000", b""
        while self.exists and (rows := self.catalog.execute(sql, (last,)).fetchall()):
            yield from (name for (name,) in rows)
            (last,) = rows[-1]

    def _one(self, sql: str, *parameters: object) -> Any:
        cursor = self.catalog.execute(sql, parameters)
        row = cursor.fetchone()
        cursor.close()
        return row

    def vacuum(self) -> None:
        """Rewrite the catalog and empty its WAL, which both keep the names of deleted files."""
        if self.exists:
            self._one("VACUUM")
            is_blocked, _, _ = self._one("PRAGMA wal_checkpoint(TRUNCATE)")
            if is_blocked:
                raise sqlite3.OperationalError("another process is reading it")

    def purge(self, index: int) -> bool:
        """Free what only a snapshot from before `index` would need, and return whether nothing is left to free.

        Do not call this while an entry may be half applied, because repeating that entry needs the contents that were
        kept.
        """
        try:
            with locked(self.media.directory.parent, fcntl.LOCK_EX | fcntl.LOCK_NB):
                with self.catalog:
                    self._one(
                        "DELETE FROM results WHERE entry IN (SELECT old.entry FROM results new CROSS JOIN results old "
                        "WHERE new.entry > (SELECT horizon FROM position) AND new.entry <= ? "
                        "AND old.session = new.session AND old.sequence < new.below)",
                        index,
                    )
                    self._one("DELETE FROM files WHERE removed <= ?", index)
                    self._one("UPDATE position SET horizon = max(horizon, min(applied, ?))", index)
                needed = "SELECT 1 FROM files WHERE content = ? AND (name IS NULL OR removed IS NOT NULL)"
                for path in self.media.contents.iterdir():
                    if not self._one(needed, path.name):
                        path.unlink()
        except BlockingIOError:  # a snapshot is being made
            return False
        return not self._one("SELECT 1 FROM files WHERE removed IS NOT NULL")
