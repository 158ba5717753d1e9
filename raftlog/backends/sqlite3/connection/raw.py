"""The raw connection and its cursors, which send every statement through the StatementInterceptor.

Each method of sqlite3.Connection works as on the stock backend or is refused, and none has an effect after Django's
close(). tests/backends/sqlite3/connection/test_raw.py lists them all, and fails if Python has added one.
"""

import contextlib
import sqlite3
import weakref
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from operator import call
from typing import Any, Final, Literal, Protocol

from django.db.backends.sqlite3.base import SQLiteCursorWrapper

from raftlog.backends.derived import guarded_cursor
from raftlog.backends.sqlite3.connection.authorizer import Authorizer
from raftlog.backends.sqlite3.connection.callbacks import Callbacks
from raftlog.backends.sqlite3.db_config import guard_shadow_tables
from raftlog.backends.sqlite3.locks.connection_lock import ConnectionLock
from raftlog.backends.sqlite3.sql.statements import Parameters
from raftlog.backends.transaction import BaseTransaction, State
from raftlog.exceptions.database import NotReplicable

_ISOLATION_LEVELS: Final = ("", "DEFERRED", "IMMEDIATE", "EXCLUSIVE")
# The options that setconfig() may change. Each either has no effect on other hosts, or is replicated with statements.
_ALLOWED_OPTIONS: Final = (
    "DQS_DDL",
    "DQS_DML",
    "ENABLE_FTS3_TOKENIZER",
    "ENABLE_LOAD_EXTENSION",
    "ENABLE_QPSG",
    "ENABLE_VIEW",
    "LEGACY_ALTER_TABLE",
    "NO_CKPT_ON_CLOSE",
    "TRIGGER_EQP",
    "TRUSTED_SCHEMA",
)
# The descriptor of the text_factory that the sqlite3 module really uses. Connection.text_factory hides this descriptor.
_REAL_TEXT_FACTORY: Final[Any] = vars(sqlite3.Connection)["text_factory"]


class Interceptor(Protocol):
    """Handles what a connection and its cursors are asked to do. interceptor.py implements and documents this."""

    alias: str

    def execute(self, cursor: GuardedCursor, sql: str, parameters: Parameters) -> None: ...

    def executemany(self, cursor: GuardedCursor, sql: str, parameter_sets: list[Parameters]) -> None: ...

    def reading_directly(self) -> contextlib.AbstractContextManager[None]: ...

    def commit(self) -> None: ...

    def rollback(self) -> None: ...

    def close(self) -> None: ...


class GuardedCursor(sqlite3.Cursor):
    """A cursor whose statements go through the StatementInterceptor, which calls clear() before each one.

    Callers of run(), read_ahead() and fail_fetches() hold the connection's lock. The fetch methods take the lock
    themselves.
    """

    connection: Connection
    # The remaining rows of a result that was read ahead, or None if they are still in SQLite.
    _rows: Iterator[Any] | None = None
    # The error that fail_fetches() recorded, if the rest of the result cannot be fetched.
    _fetch_error: Exception | None = None
    # The row count of a statement that raftlog has carried out without this cursor, or None if the cursor ran the
    # statement.
    _rowcount: int | None = None

    @property
    def rowcount(self) -> int:
        return super().rowcount if self._rowcount is None else self._rowcount

    def execute(self, sql: str, parameters: Any = ()) -> GuardedCursor:
        self.connection.interceptor.execute(self, sql, parameters)
        return self

    def executemany(self, sql: str, parameters: Iterable[Any]) -> GuardedCursor:
        self.connection.interceptor.executemany(self, sql, list(parameters))
        return self

    def executescript(self, script: str) -> GuardedCursor:
        # Like the sqlite3 module, commit any open transaction first and then run each statement in autocommit mode.
        self.connection.commit()
        statement = ""
        for part in script.split(";"):
            statement += part + ";"
            if sqlite3.complete_statement(statement):
                if statement.strip(" \t\r\n;"):
                    self.connection.interceptor.execute(self, statement, ())
                statement = ""
        if statement.strip(" \t\r\n;"):
            self.connection.interceptor.execute(self, statement.rstrip(";"), ())
        return self

    def run(self, sql: str, parameters: Parameters) -> None:
        """Pass the statement to SQLite, discarding any previous result that was read ahead in the meantime."""
        self.clear()
        if self.connection.callbacks.has_any:
            with self.connection.callbacks.running():
                super().execute(sql, parameters)
        else:
            super().execute(sql, parameters)

    def run_many(self, sql: str, parameter_sets: Iterable[Parameters]) -> None:
        with self.connection.callbacks.running():
            super().executemany(sql, parameter_sets)

    def clear(self) -> None:
        """Forget the previous statement's result."""
        self._rows = None
        self._fetch_error = None
        self._rowcount = None

    def set_inserted_keys(self, keys: list[int]) -> None:
        """Provide the result of an INSERT that took the fast path."""
        self._rows = iter([(key,) for key in keys])
        self._rowcount = len(keys)

    def set_replayed_count(self, count: int) -> None:
        """Provide the result of a statement that this cursor did not run."""
        super().execute("PRAGMA raftlog_replayed")  # an unknown PRAGMA does nothing, but updates lastrowid
        self._rows = iter(())
        self._rowcount = count

    def read_ahead(self) -> None:
        """Fetch the rest of the result, so that its statement no longer pins a snapshot."""
        if self._rows is None and self._fetch_error is None:
            with contextlib.suppress(sqlite3.ProgrammingError):  # the cursor is closed, and pins nothing
                self._rows = iter(self._with_text_factory(super().fetchall))

    def read_ahead_within(self, max_rows: int) -> bool:
        """Fetch the rest of the result, and return whether it has at most `max_rows` rows. If not, discard it."""
        if self._rows is not None:
            return True
        rows = self._with_text_factory(super().fetchmany, max_rows + 1)
        if len(rows) > max_rows:
            super().execute("PRAGMA raftlog_discarded")  # an unknown PRAGMA does nothing, but ends the last statement
            return False
        self._rows = iter(rows)
        return True

    def fail_fetches(self, error: Exception) -> None:
        """Make further fetches raise `error`, so that an interrupted result is not mistaken for a complete one."""
        if self._rows is None:
            with contextlib.suppress(Exception):  # this ends the statement, by raising the same error again
                super().fetchone()
            self._fetch_error = error

    def _fetch(self, from_sqlite: Callable[..., Any], from_rows: Callable[..., Any], *arguments: Any) -> Any:
        """Call `from_sqlite` or, if the result has been read ahead, `from_rows` with the remaining rows."""
        if self._rows is None:
            with self.connection.lock:
                if self._fetch_error is not None:
                    raise self._fetch_error
                if self._rows is None:  # the watchdog may have read ahead while this thread waited for the lock
                    return self._with_text_factory(from_sqlite, *arguments)
        return from_rows(self._rows, *arguments)

    def _with_text_factory(self, fetch: Callable[..., Any], *arguments: Any) -> Any:
        """Apply the application's text_factory during this fetch only.

        The sqlite3 module has one text_factory for all cursors of a connection, and raftlog's own cursors need `str`.
        """
        connection = self.connection
        if connection.text_factory is str:
            return fetch(*arguments)
        _REAL_TEXT_FACTORY.__set__(connection, connection.text_factory)
        try:
            return fetch(*arguments)
        finally:
            _REAL_TEXT_FACTORY.__set__(connection, str)

    def close(self) -> None:
        with self.connection.lock:
            super().close()

    def fetchone(self) -> Any:
        return self._fetch(super().fetchone, lambda rows: next(rows, None))

    def fetchmany(self, size: int | None = None) -> list[Any]:
        size = self.arraysize if size is None else size
        rows = list(self._fetch(super().fetchmany, islice, size))
        if len(rows) < size:  # the result has ended, so Django's next call needs no lock
            self._rows = iter(())
        return rows

    def fetchall(self) -> list[Any]:
        return list(self._fetch(super().fetchall, iter))

    def __next__(self) -> Any:
        return self._fetch(super().__next__, next)


class Cursor(SQLiteCursorWrapper, GuardedCursor):  # type: ignore[misc]  # GuardedCursor returns itself
    """Django's cursor, which converts placeholders."""

    def convert_query(self, query: str, *, param_names: list[str] | None = None) -> str:
        if param_names is None and "%%" not in query:  # the same result, without a regular expression
            return query.replace("%s", "?")
        return str(super().convert_query(query, param_names=param_names))


def _function_creator(method_name: str) -> Callable[..., Any]:
    """Wrap create_function() or a similar method. Its effect cannot be undone, so the connection is not reused."""

    def method(self: Connection, /, *arguments: Any, **keywords: Any) -> Any:
        name = str(arguments[0] if arguments else keywords.get("name"))
        if name.lower().startswith("raftlog_"):
            raise NotReplicable(
                f"{method_name}() cannot use the name {name}, because raftlog_ is reserved; choose another"
            )
        with self.lock:
            self.has_own_settings = True
            self.function_names.add(name.lower())
            return getattr(sqlite3.Connection, method_name)(self, *arguments, **keywords)

    return method


def _extension_loader(method_name: str) -> Callable[..., Any]:
    """Wrap load_extension(), or enable_load_extension(), after which any SQL can load one."""

    def method(self: Connection, /, *arguments: Any, **keywords: Any) -> Any:
        with self.lock:
            self.has_own_settings = True
            if arguments and arguments[0]:
                self.has_extensions = True
            return getattr(sqlite3.Connection, method_name)(self, *arguments, **keywords)

    return method


def _alive(references: Iterable[weakref.ref[Any]]) -> Iterator[Any]:
    """Return the objects that have not been garbage collected."""
    return filter(None, map(call, references))


class Connection(sqlite3.Connection):
    """The raw connection. Its shortcut methods also use guarded cursors."""

    # attach() sets both. ApplyPort replaces the interceptor.
    interceptor: Interceptor
    transaction: BaseTransaction
    text_factory: Any = str  # see GuardedCursor._with_text_factory()

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        if hasattr(self, "transaction"):
            raise NotReplicable("an open connection cannot be initialized again; use Django's connection.close()")
        self.lock = ConnectionLock()
        self.callbacks = Callbacks()
        self.authorizer = Authorizer(self.lock, self.callbacks)
        # Whether the application may have set a PRAGMA, a function or the like since DatabaseWrapper.connect().
        self.has_own_settings = True
        # The application's own functions, in lower case, and whether an extension may have added others.
        self.function_names: set[str] = set()
        self.has_extensions = False
        self.counted_changes = 0  # the value of total_changes, which the interceptor increases
        self._isolation_level: str | None = None
        self._has_limits = False  # whether setlimit() has been called
        self._is_closed = False
        self._blobs: weakref.WeakSet[sqlite3.Blob] | None = None
        # raftlog's own cursors and the application's. Unlike a WeakSet, these sets can be copied from any thread.
        self._internal_cursors: set[weakref.ref[Any]] = set()
        self._application_cursors: set[weakref.ref[Any]] = set()
        super().__init__(*arguments, **keywords)

    def attach(self, transaction: BaseTransaction, interceptor: Interceptor) -> None:
        """Send all further statements through `interceptor`, and refuse the writes of any other cursor."""
        self.transaction = transaction
        self.interceptor = interceptor
        super().set_authorizer(self.authorizer)
        guard_shadow_tables(self)

    def cursor(self, factory: Any = GuardedCursor) -> Any:
        # The application may have a cursor class of its own. Only raftlog's statements bypass the interceptor.
        is_subclass = isinstance(factory, type) and factory is not sqlite3.Cursor
        if is_subclass and not factory.__module__.startswith("raftlog."):
            factory = guarded_cursor(factory, lambda _: GuardedCursor)
        cursor = super().cursor(factory)
        cursors = self._application_cursors if isinstance(cursor, GuardedCursor) else self._internal_cursors
        cursors.add(weakref.ref(cursor, cursors.discard))
        return cursor

    def application_cursors(self) -> Iterator[GuardedCursor]:
        return _alive(self._application_cursors.copy())

    # The sqlite3 module's versions of these methods create their cursor in C, without calling cursor() above.
    def execute(self, sql: str, parameters: Any = ()) -> Any:
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any]) -> Any:
        return self.cursor().executemany(sql, parameters)

    def commit(self) -> None:
        if self._may_end("COMMIT"):
            self.interceptor.commit()

    def rollback(self) -> None:
        if self._may_end("ROLLBACK"):
            self.interceptor.rollback()

    def _may_end(self, word: str) -> bool:
        """Return whether a COMMIT or ROLLBACK should run. The application's authorizer may ignore it."""
        return self.transaction.state is State.IDLE or self.callbacks.announce(word, sqlite3.SQLITE_TRANSACTION, word)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> Literal[False]:
        # The inherited method would end SQLite's transaction but leave the captured changes for the next commit.
        try:
            if kind is None:
                self.commit()
        finally:
            self.rollback()  # also after a rejected commit
        return False

    def executescript(self, script: str) -> Any:
        return self.cursor().executescript(script)

    # These properties describe the application's transaction. SQLite's own begins later, and is rolled back during a
    # pause and before a commit.

    @property
    def in_transaction(self) -> bool:
        with self.lock:
            return super().in_transaction or self.transaction.state is not State.IDLE

    @property
    def total_changes(self) -> int:
        with self.lock:
            super().total_changes  # noqa: B018  (this raises if the connection is closed)
            return self.counted_changes

    @property
    def changes_in_sqlite(self) -> int:
        """SQLite's own count of changed rows, which includes those that raftlog has written on this connection."""
        return super().total_changes

    @property  # type: ignore[override]
    def isolation_level(self) -> str | None:
        return self._isolation_level

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        if level is None:
            if self.transaction.state is not State.IDLE:
                self.commit()  # as the sqlite3 module does
        elif not isinstance(level, str):
            raise TypeError("isolation_level must be str or None")
        elif level.upper() not in _ISOLATION_LEVELS:
            raise ValueError("isolation_level string must be '', 'DEFERRED', 'IMMEDIATE', or 'EXCLUSIVE'")
        self._isolation_level = None if level is None else level.upper()
        self.transaction.manual = level is not None

    # Callbacks and settings

    def set_authorizer(self, authorizer_callback: Callable[..., Any] | None) -> None:
        with self.lock:
            super().set_authorizer(self.authorizer)  # this makes SQLite prepare each statement again
            self.callbacks.authorizer = authorizer_callback

    def set_trace_callback(self, trace_callback: Callable[[str], object] | None) -> None:
        with self.lock:
            super().set_trace_callback(None if trace_callback is None else self.callbacks.on_trace)
            self.callbacks.trace = trace_callback

    def set_progress_handler(self, progress_handler: Callable[[], Any] | None, n: int) -> None:
        with self.lock:
            super().set_progress_handler(None if progress_handler is None else self.callbacks.on_progress, n)
            self.callbacks.progress = progress_handler
            self.callbacks.progress_steps = n

    create_aggregate = _function_creator("create_aggregate")
    create_collation = _function_creator("create_collation")
    create_function = _function_creator("create_function")
    create_window_function = _function_creator("create_window_function")
    if hasattr(sqlite3.Connection, "load_extension"):  # this depends on how Python was built
        enable_load_extension = _extension_loader("enable_load_extension")
        load_extension = _extension_loader("load_extension")

    def getlimit(self, category: int, /) -> int:
        with self.lock:
            return super().getlimit(category)

    def setlimit(self, category: int, limit: int, /) -> int:
        with self.lock:
            self.has_own_settings = True
            self._has_limits = True
            return super().setlimit(category, limit)

    @property
    def must_run_statements(self) -> bool:
        """Whether the application has set a limit or callback, which the insert fast path would bypass."""
        return self._has_limits or self.callbacks.has_any

    def getconfig(self, op: int, /) -> bool:
        with self.lock:
            return super().getconfig(op)

    def setconfig(self, op: int, enable: bool = True, /) -> bool:
        is_allowed = any(op == getattr(sqlite3, f"SQLITE_DBCONFIG_{name}", None) for name in _ALLOWED_OPTIONS)
        with self.lock:
            if self.getconfig(op) != bool(enable) and not is_allowed:
                raise NotReplicable(
                    f"setconfig() cannot change option {op}, because replication depends on it. Remove the call, "
                    "or use PRAGMA foreign_keys to switch foreign keys"
                )
            self.has_own_settings = True
            return super().setconfig(op, enable)

    @property
    def autocommit(self) -> int:
        return super().autocommit

    @autocommit.setter
    def autocommit(self, mode: int) -> None:
        if mode != self.autocommit:
            raise NotReplicable(
                f"autocommit cannot be set to {mode}, because the sqlite3 module would commit on this host only; "
                "use Django's transaction.set_autocommit() or atomic()"
            )

    # Access to the database without a statement

    def backup(self, target: sqlite3.Connection, **keywords: Any) -> None:
        if isinstance(target, Connection) and target is not self:
            raise NotReplicable("backup() into the replicated database would change one host only; use `raft restore`")
        with self.interceptor.reading_directly():
            super().backup(target, **keywords)

    def serialize(self, *, name: str = "main") -> bytes:
        with self.interceptor.reading_directly():
            return super().serialize(name=name)

    def deserialize(self, data: Any, /, *, name: str = "main") -> None:
        raise NotReplicable("deserialize() would detach the replicated database; use sqlite3.connect(':memory:')")

    def blobopen(self, *arguments: Any, readonly: bool = False, **keywords: Any) -> Any:
        if not readonly:
            raise NotReplicable("raftlog cannot capture writes through blobopen(); use readonly=True")
        with self.interceptor.reading_directly():
            self.has_own_settings = True  # only closing the connection closes its blobs
            self._blobs = self._blobs or weakref.WeakSet()
            blob = super().blobopen(*arguments, readonly=True, **keywords)
            self._blobs.add(blob)
            return blob

    def refuse_open_blob(self) -> None:
        """Raise NotReplicable if the connection has an open blob. Call this before a write.

        An open blob pins a snapshot, so the connection would not see its own commit.
        """
        for blob in self._blobs or ():
            try:
                blob.tell()
            except sqlite3.ProgrammingError:  # the blob is closed
                continue
            raise NotReplicable("a connection cannot write while it has a blob from blobopen(); close the blob first")

    # Closing

    def reset(self) -> None:
        """Close the application's cursors and undo its settings, so that idle_pool.py can reuse the connection."""
        for cursor in self.application_cursors():
            cursor.close()
        self.row_factory = None
        self.text_factory = str
        self.isolation_level = None
        self.counted_changes = 0
        if self.callbacks.authorizer is not None:
            self.set_authorizer(None)
        self.set_progress_handler(None, 0)
        self.set_trace_callback(None)

    def close(self) -> None:
        with self.lock:
            if not self._is_closed:
                self.has_own_settings = True
                self.interceptor.close()

    def close_files(self) -> None:
        """Close the connection and its files.

        All cursors are closed first, because SQLite keeps the files open until the last statement ends.
        """
        for cursor in _alive(self._internal_cursors | self._application_cursors):
            sqlite3.Cursor.close(cursor)  # without the lock, whose holder does not exist in a forked child
        self._internal_cursors = set()
        self._application_cursors = set()
        self._is_closed = True
        super().close()
