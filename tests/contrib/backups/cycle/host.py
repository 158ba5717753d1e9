"""A host's SQLite database and data directory, and `raft restore` on it."""

import io
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from django.core.management import CommandError, call_command
from django.test import override_settings

from raftlog import conf
from raftlog.apply.metadata.position import check_position
from raftlog.operations.recovery.new_cluster import open_directory
from raftlog.raft.log.raft_log import load_raft_log
from tests.apply.conftest import default_database, sqlite_file
from tests.apply.machines import new_machine
from tests.contrib.backups.cycle.oracle import BACKUP_KEEP, Rows
from tests.raft.log.memory import MemoryLog

BACKUP_INTERVAL = 5  # seconds
READ_BYTES = 1 << 20
SEGMENT_BYTES = 1 << 16  # each restore allocates log files of this size


class Host:
    def __init__(self, directory: Path, encryption_keys: list[str]) -> None:
        self._directory = directory
        self._database = sqlite_file(directory)
        self._raw_settings = {
            "CLUSTER": "shop",
            "NODE_ID": "a",
            "DATA_DIR": directory / "data",
            "BACKUP_STORAGE": "backups",
            "BACKUP_INTERVAL": BACKUP_INTERVAL,
            "BACKUP_KEEP": BACKUP_KEEP,
            "BACKUP_ENCRYPTION_KEYS": encryption_keys,
            "ARCHIVE_INTERVAL": 1,
            "SEGMENT_BYTES": SEGMENT_BYTES,
        }
        self.settings = conf.load_settings(self._raw_settings)
        self.database_path = self._database["NAME"]

    @contextmanager
    def activated(self) -> Iterator[None]:
        """Inside this context, Django has this host's database and settings."""
        with default_database(self._database), override_settings(RAFTLOG=self._raw_settings):
            yield

    def copy_database_from(self, path: str) -> None:
        with closing(sqlite3.connect(path)) as source, closing(sqlite3.connect(self.database_path)) as target:
            target.execute("PRAGMA synchronous = OFF")
            source.backup(target)

    def rows(self) -> Rows:
        with closing(sqlite3.connect(self.database_path)) as database:
            return dict(database.execute("SELECT id, stock FROM warehouse_item"))

    def restore(self, arguments: list[str]) -> str:
        """Run `raft restore`. Return the text of its refusal, or "" if it has succeeded."""
        before = self._files()
        try:
            with self.activated():
                call_command("raft", "restore", *arguments, stdout=io.StringIO(), stderr=io.StringIO())
        except CommandError as error:
            refusal = str(error)
        else:
            return ""
        assert self._files() == before, f"a refused restore has changed the host: {refusal}"
        return refusal

    def apply_restored_log(self) -> MemoryLog:
        """Check the database against the log and apply the log, as a node does when it starts. Return a copy of it."""
        log = MemoryLog()
        with (
            self.activated(),
            open_directory(self.settings) as storage,
            closing(new_machine()) as machine,
        ):
            check_position(machine, load_raft_log(storage.log), storage.metadata.cluster_id)
            log.reset_to(storage.log.base)
            while machine.last_applied < storage.log.last_index:
                batch = storage.log.read(machine.last_applied + 1, storage.log.last_index, READ_BYTES)
                machine.apply(batch)
                log.append(batch)
        return log

    def _files(self) -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in self._directory.rglob("*") if path.is_file()}
