"""The node component that applies FILE entries. The component never waits for the database (rule: files)."""

from __future__ import annotations

import contextlib
import logging
import sqlite3
import threading
from collections.abc import Callable, Iterator
from itertools import chain, islice
from math import inf
from pathlib import Path
from typing import Any, Final

from django.conf import settings as django_settings

from raftlog.apply.batch import entries
from raftlog.conf import Settings
from raftlog.exceptions.consensus import InvalidEntry
from raftlog.exceptions.storage import LogCompacted, SnapshotError, StorageError
from raftlog.raft.consensus.entries import FILE
from raftlog.raft.server.apply import MAX_APPLY_BYTES
from raftlog.raft.server.component import STEP_TIMEOUT, Component, request
from raftlog.raft.server.server import RaftServer
from raftlog.uploads.media import Media, is_configured
from raftlog.uploads.snapshot import FilesSection, lock_root, note_loss, unpack_files
from raftlog.uploads.state_machine import MISSING, FileMachine
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.apply")

RETRY_INTERVAL: Final = 0.5  # seconds between attempts at an entry that this host's disk has refused
PURGE_INTERVAL: Final = 1.0  # seconds after a change until the contents that the change has replaced are freed
CHECK_INTERVAL: Final = 3.0  # the least seconds between two comparisons of MEDIA_ROOT with the catalog
CHECK_REST: Final = 100  # the ratio of the time between two comparisons to the time that one takes
MAX_SHOWN: Final = 20  # changed files in one answer
STOP_DELAY: Final = 1.0  # seconds for which a stopping node lets its database catch up with its files


class Files(Component):
    """Runs the `files` and `media-check` threads. Create this before the RaftServer starts. Raises StorageError."""

    def __init__(self, settings: Settings, service: RaftServer, database_index: int) -> None:
        super().__init__(settings.node_id, service.died)
        self._state = state = service.state
        self.problem = ""  # why the next entry cannot be applied. Only the thread changes this
        self._changed: dict[str, Any] | None = None  # the last result of the `media-check` thread
        # Guards the fields below, and any change of `state.files.index` other than advance().
        self._lock = threading.Lock()
        self._machine = FileMachine(Media(settings.data_dir, django_settings.MEDIA_ROOT, self._note_aside))
        self._purge_at = inf
        self._last_change = 0  # the index of the last FILE entry that this run has applied
        self._is_configured = is_configured()
        try:
            # The database never passes a FILE entry first, and the log is never compacted beyond the database.
            compacted = min(state.raft.log.base.index, database_index)
            state.files.index = max(self._machine.applied, compacted) if self._machine.exists else database_index
            self._own_root().close()  # the thread holds it, but this gives a plain error
            self._loss = note_loss(self._machine.media, state.files.index)
        except (OSError, sqlite3.Error, SnapshotError) as error:
            raise StorageError(f"uploaded files cannot be replicated to this host: {error}") from error
        finally:
            self._machine.close()
        self.add_thread("files", self._main)
        # A project whose hosts share MEDIA_ROOT, for example over NFS, has silenced that warning.
        if django_settings.MEDIA_ROOT and (
            self._is_configured or "raftlog.W001" not in django_settings.SILENCED_SYSTEM_CHECKS
        ):
            self.add_thread("media-check", self._check_main)

    def _own_root(self) -> contextlib.ExitStack:
        return lock_root(self._machine.media) if self._is_configured else contextlib.ExitStack()

    def ask_to_stop(self) -> None:
        """A backup of a stopped node is as of its database's index, and should have the files that were just saved."""
        deadline = clock.monotonic() + STOP_DELAY
        while self._state.raft.last_applied < self._last_change and clock.monotonic() < deadline:
            clock.sleep(0.005)
        super().ask_to_stop()

    def status(self) -> dict[str, Any]:
        problems = list(filter(None, [(problem := self.problem) and f"apply: {problem}", self._loss]))
        if not ((changed := self._changed) and changed["count"]):
            return {"problems": problems}
        remedy = "Run `manage.py raft check-replicas` to list them" if self._is_configured else "Use ReplicatedStorage"
        warning = (
            "files in MEDIA_ROOT did not come through the log, so other hosts and backups differ "
            f"({changed['count']:,}; for example, {' '.join(changed['first'][0])}). {remedy}, and write files only "
            "through the storage"
        )
        return {"problems": problems, "warnings": [warning]}

    def log_must_keep_after(self) -> int:
        return self._state.files.index

    @request("changed_files")
    def _changed_files(self, arguments: dict[str, Any]) -> dict[str, Any]:
        """Return the "count" of files that were changed by their paths, and the "first" few as (name, how)."""
        changed = self._find_changes()
        first = list(islice(changed, MAX_SHOWN))
        return {"count": len(first) + sum(1 for _ in changed), "first": first}

    def _find_changes(self) -> Iterator[tuple[str, str]]:
        with contextlib.closing(FileMachine(self._machine.media)) as machine:  # a connection for this thread
            present = ((name, True) for name in machine.media.file_names())
            for name, is_present in chain(present, ((name, False) for name in machine.names())):
                if self.stopping.is_set():
                    return
                with self._lock:  # for one file at a time, so that uploads continue
                    how = machine.local_change(name)
                if how and is_present != (how == MISSING):
                    yield name.decode(errors="backslashreplace"), how

    def _check_main(self, set_status: Callable[[str], None]) -> None:
        pause = CHECK_INTERVAL
        while True:
            set_status("waiting to compare MEDIA_ROOT with the log")
            if self.stopping.wait(pause):
                return
            set_status("comparing MEDIA_ROOT with the log")
            began_at = clock.monotonic()
            with contextlib.suppress(OSError, sqlite3.Error):  # a snapshot may be replacing the catalog
                has_peers = len(self._state.raft.configuration.all_servers) > 1
                # Even without peers, a project that replicates its files expects them in its backups.
                self._changed = self._changed_files({}) if has_peers or self._is_configured else None
            pause = min(max(CHECK_INTERVAL, CHECK_REST * (clock.monotonic() - began_at)), STEP_TIMEOUT / 2)

    def install(self, path: Path, section: FilesSection, on_progress: Callable[[int, int], object]) -> None:
        """Replace the files with the files of a snapshot. Called by the apply thread. Raises SnapshotError, OSError."""
        with self._lock:
            self._machine.close()
            unpack_files(self._machine.media, path, section, on_progress, had_files=self._machine.exists)
            self.problem = self._loss = ""
            with self._state.monitor:
                self._state.files.index = section.log_index
            self._state.files_applied(section.log_index, [])

    def vacuum(self) -> None:
        """Remove the names of deleted files from the catalog. Called by the apply thread. Raises SnapshotError."""
        with self._lock:
            try:
                if self.problem:  # an entry may be half applied, and repeating the entry needs what _tidy() would free
                    raise OSError(self.problem)
                self._tidy()
                self._machine.vacuum()
            except (OSError, sqlite3.Error) as error:
                raise SnapshotError(f"the catalog of files was not vacuumed: {error}. Try again later") from error

    def _main(self, set_status: Callable[[str], None]) -> None:
        state = self._state
        with self._own_root(), contextlib.closing(self._machine):
            while not state.stopping:
                set_status("applying changes of files")
                try:
                    with self._lock:
                        self._apply_some()
                        if state.monitor.monotonic() >= self._purge_at:
                            self._tidy()
                    self.problem = ""
                except (OSError, sqlite3.Error, InvalidEntry, SnapshotError) as error:
                    self._note_problem(error)
                    self.stopping.wait(RETRY_INTERVAL)
                set_status("waiting for changes of files")
                with state.monitor:
                    if not (state.stopping or state.files.advance()):
                        state.files_work.wait_until(self._purge_at)
            with self._lock, contextlib.suppress(OSError, sqlite3.Error, SnapshotError):  # the next run does it
                if not self.problem:
                    self._tidy()

    def _apply_some(self) -> None:
        state = self._state
        with state.monitor:
            if not state.files.advance():
                return
            first_index, last_index = state.files.index + 1, state.files.due_index
            batch = state.raft.log.slice(first_index, last_index, MAX_APPLY_BYTES)
        try:
            batch = batch or state.log_store.read(first_index, last_index, MAX_APPLY_BYTES)
        except LogCompacted:
            return  # a snapshot has replaced the log meanwhile
        for entry in entries(batch):
            if entry.payload[0] == FILE and not state.stopping:
                outcomes, self._last_change = [self._machine.apply(entry)], entry.index
                self._purge_at = min(self._purge_at, state.monitor.monotonic() + PURGE_INTERVAL)
                state.files_applied(entry.index, outcomes)
        if not state.stopping:
            state.files_applied(batch.last_index, [])

    def _tidy(self) -> None:
        state = self._state
        self._machine.passed(state.files.index)
        self._loss = self._loss and note_loss(self._machine.media, state.files.index)
        if self._purge_at < inf:
            self._purge_at = state.monitor.monotonic() + PURGE_INTERVAL
            if self._machine.purge(state.raft.last_applied):
                self._purge_at = inf

    def _note_problem(self, error: Exception) -> None:
        text = f"the files of entry {self._state.files.index + 1}: {error}. The node retries until this is fixed"
        if text != self.problem:
            logger.error("cannot apply %s", text, extra=log_fields("apply_failed", reason=text))
        self.problem = text

    def _note_aside(self, text: str) -> None:
        logger.warning("%s", text, extra=log_fields("file_moved_aside", node=self._node_id, reason=text))
