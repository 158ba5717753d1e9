"""Opens an SQLite file for raftlog's own use, with the project's functions, collations and extensions.

A CHECK constraint, an index or a generated column may call anything that the project's connections have, and SQLite
needs those functions to check, copy or even count the rows. So the connection is set up as Django sets up its own
connections: by the backend's get_new_connection(), the `init_command` option and the receivers of `connection_created`.
This connection captures nothing.
"""

import copy
import sqlite3
from pathlib import Path
from typing import Any, Final

from django.db import connections
from django.db.backends.signals import connection_created

# The project's setup must not change or lock the file, or restrict what raftlog does with the file.
_IGNORED_PRAGMAS: Final = frozenset(
    {
        "application_id",
        "auto_vacuum",
        "incremental_vacuum",
        "locking_mode",
        "max_page_count",
        "optimize",
        "page_size",
        "query_only",
        "user_version",
        "wal_checkpoint",
    }
)
_WRITING_PRAGMAS: Final = ("incremental_vacuum", "optimize", "wal_checkpoint")  # these write even without a value


class SideConnection(sqlite3.Connection):
    """A connection that ignores the project's PRAGMAs if they would affect the file, until connect() returns it."""

    def __init__(self, database: str, **options: Any) -> None:
        super().__init__(database, **options)
        try:
            is_read_only = database.endswith("?mode=ro")
            # Switching to WAL mode writes to the file, unless the file is already in that mode.
            keeps_mode = is_read_only and self.execute("PRAGMA journal_mode").fetchone() != ("wal",)
        except sqlite3.Error:
            self.close()
            raise

        def authorize(action: int, name: str | None, value: str | None, *_: object) -> int:
            pragma = (name or "").lower() if action == sqlite3.SQLITE_PRAGMA else ""
            if pragma == "journal_mode" and value is not None:
                is_ignored = keeps_mode or value.lower() != "wal"
            else:
                is_ignored = pragma in _IGNORED_PRAGMAS and (value is not None or pragma in _WRITING_PRAGMAS)
            return sqlite3.SQLITE_IGNORE if is_ignored else sqlite3.SQLITE_OK

        self.set_authorizer(authorize)

    def unwrapped(self) -> SideConnection:
        """Return the connection itself if called through a tracing library's proxy, which backup() does not accept."""
        return self


def file_uri(name: str | Path, mode: str) -> str:
    """Return the URI that opens a database file in this mode.

    `mode` is "ro", "rw" or "rwc". A name that is already a URI, such as an in-memory database's, is unchanged.
    """
    return str(name) if str(name).startswith("file:") else f"{Path(name).absolute().as_uri()}?mode={mode}"


def connect(alias: str, name: str | Path, mode: str) -> sqlite3.Connection:
    """Connect to the file `name` in autocommit mode, set up like `DATABASES[alias]`. Raises sqlite3.Error."""
    original: Any = connections[alias]
    backend_class = type(original)
    backend = backend_class(copy.copy(original.settings_dict), alias)
    overrides = {
        "database": file_uri(name, mode),
        "factory": SideConnection,
        "isolation_level": None,
        "detect_types": 0,
    }
    raw: sqlite3.Connection = backend.get_new_connection(backend.get_connection_params() | overrides).unwrapped()
    # Receivers get Django's own wrapper, whose cursors do not go through the log.
    stock_class: Any = next(base for base in backend_class.__mro__ if base.__module__.startswith("django."))
    wrapper = stock_class(backend.settings_dict, alias)
    wrapper.connection = raw
    wrapper.autocommit = True
    connections[alias] = wrapper  # for receivers that use django.db.connection instead of their argument
    try:
        connection_created.send(sender=backend_class, connection=wrapper)
    except BaseException as error:
        raw.close()
        if isinstance(error.__cause__, sqlite3.Error):  # callers expect the driver's exceptions, not Django's
            raise error.__cause__ from None
        raise
    finally:
        connections[alias] = original
    raw.set_authorizer(None)
    raw.row_factory = None
    raw.text_factory = str
    return raw
