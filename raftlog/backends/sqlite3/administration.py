"""Inspects, adopts and moves a whole SQLite database. apply.administration.Administration documents the methods."""

import os
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from raftlog.apply.administration import Administration, Query
from raftlog.apply.transactions.fingerprint import EMPTY
from raftlog.apply.transactions.table_schema import OWN_TABLES_SQL
from raftlog.backends.sqlite3.connection.file import follow_link, remove_journals
from raftlog.backends.sqlite3.connection.side import connect
from raftlog.operations.recovery.empty import path_aside, rename_aside
from raftlog.raft.log.access import adopt_database
from raftlog.snapshots.progress import Progress
from raftlog.sql.files import load_sql

MAX_PROBLEMS: Final = 20  # that each integrity check reports

_SQL: Final = load_sql(__name__, own_tables=OWN_TABLES_SQL)


class DatabaseAdministration(Administration):
    dialect = {
        "bytes": "blob",
        "key": "integer",
        "options": " WITHOUT ROWID",
        "empty": f"x'{EMPTY.hex()}'",
        "row_key": "id",
    }

    @property
    def _path(self) -> Path:
        return Path(follow_link(self.connection.settings_dict["NAME"]))

    @contextmanager
    def querying(self, *, connect_timeout: int | None = None) -> Iterator[Query]:
        if not self._path.exists():  # the node has not created the file yet, or the database is in memory
            yield lambda sql: []
            return
        # Only a writable connection can roll back the journal that a killed process has left.
        mode = "rw" if Path(f"{self._path}-journal").exists() else "ro"
        with self.connection.wrap_database_errors, closing(connect(self.alias, self._path, mode)) as raw:
            yield lambda sql: raw.execute(sql).fetchall()

    def project_tables(self, query: Query) -> list[tuple[str, str]]:
        return [(schema, name) for schema, name in query(_SQL["project_tables"])]

    def own_schemas(self, query: Query) -> list[str]:
        return ["main"] if query("SELECT 1 FROM sqlite_master WHERE name = 'raftlog_appliedindex'") else []

    def has_table(self, name: str) -> bool:
        with self.connection.cursor() as cursor:
            cursor.execute("SELECT count(*) FROM sqlite_master WHERE name = %s", [name])
            return bool(cursor.fetchone()[0])

    def check_integrity(self) -> tuple[str, list[str]]:
        """Run SQLite's checks on a separate read-only connection, so that writers are not blocked."""
        with self.connection.wrap_database_errors, closing(connect(self.alias, self._path, "ro")) as raw:
            rows = raw.execute(f"PRAGMA integrity_check({MAX_PROBLEMS})").fetchall()
            problems = [f"integrity_check: {text}" for (text,) in rows if text != "ok"]
            for table, row_id, parent, _ in raw.execute("PRAGMA foreign_key_check").fetchmany(MAX_PROBLEMS):
                problems.append(f"foreign_key_check: row {row_id} of {table} refers to a missing row of {parent}")
        return "integrity_check and foreign_key_check are ok", problems

    def modules(self) -> list[str]:
        with self.connection.cursor() as cursor:
            cursor.execute("PRAGMA module_list")
            return [name for (name,) in cursor.fetchall()]

    def prepare_adoption(self) -> None:
        adopt_database(str(self._path))

    def allow_writes(self) -> None:
        """Do nothing, because a new connection can write if the file's permissions allow writes."""

    def drop_own_objects(self, statements: Sequence[str]) -> None:
        """Run `statements` in one transaction.

        Nothing else has to be dropped, because raftlog's functions and triggers are not stored in the file.
        """
        with closing(sqlite3.Connection(self._path)) as raw:
            raw.executescript("; ".join(["BEGIN IMMEDIATE", *statements, "COMMIT"]))

    def move_aside(self, data_dir: Path, stamp: str) -> list[str]:
        """Rename the file together with its journal, which SQLite finds by the file's name.

        The journal holds committed rows, so it has both names during the rename. A crash cannot separate them.
        """
        self.connection.close()
        path = self._path.absolute()
        new_path = path_aside(path, stamp)
        exists = path.exists()
        for suffix in ("-wal", "-journal"):
            with suppress(FileNotFoundError):
                os.link(f"{path}{suffix}", f"{new_path}{suffix}")
        if exists:
            rename_aside(path, new_path)
        remove_journals(str(path))
        for suffix in ("-wal", "-journal"):
            with suppress(OSError):
                os.chmod(f"{new_path}{suffix}", 0o600)
        with suppress(OSError):  # a file of another user keeps the mode that it had as the database
            new_path.chmod(0o600)
        return [f"{path} is now {new_path}"] if exists else []

    def preserve(self, data_dir: Path, stamp: str, on_progress: Progress) -> list[str]:
        return self.move_aside(data_dir, stamp)
