"""Django's SQLite backend, extended so that its transactions are replicated through the log."""

import contextlib
import sqlite3
import sys
import weakref
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final, override

from django.db.backends.sqlite3 import base as stock

from raftlog.backends.base import ReplicatedWrapper
from raftlog.backends.sqlite3 import overrides
from raftlog.backends.sqlite3.connection.file import (
    FILLING,
    DatabaseFile,
    create_empty,
    follow_link,
    is_complete,
    open_existing,
    remove_journals,
)
from raftlog.backends.sqlite3.connection.side import SideConnection
from raftlog.backends.sqlite3.locks.connection_lock import fork_lock
from raftlog.backends.transaction import State
from raftlog.client.node_log import NodeLog, log_for
from raftlog.client.transaction_log import TransactionLog
from raftlog.django_internals.transactions import blocks_of_test_case, commits_manually, open_blocks
from raftlog.exceptions.database import DatabaseLocked, DatabaseMissing, TransactionConflict, TransactionNotProposed
from raftlog.raft.log.access import make_database
from raftlog.utils import forks
from raftlog.utils.staleness import local_reads
from raftlog.utils.upstream import require
lazy from raftlog.backends.sqlite3 import opening

forks.imports_first.add("raftlog.backends.sqlite3.opening")  # which sets up the pause of forking.py

APPLY_BUSY_TIMEOUT_MS: Final = 5_000  # how long SQLite waits for a lock before apply reports the database unavailable

require(stock.DatabaseWrapper, "_close", "_cursor", "_savepoint_commit", "_savepoint_rollback")


def _is_in_test_case(reference: weakref.ref[DatabaseWrapper]) -> bool:
    """Return whether a TestCase has begun the connection's transaction, and will therefore roll it back."""
    wrapper = reference()
    if wrapper is None or not (blocks := blocks_of_test_case(wrapper)):
        return False
    return blocks[0] is open_blocks(wrapper)[0] and not commits_manually(wrapper)


class DatabaseWrapper(ReplicatedWrapper, stock.DatabaseWrapper):
    """One thread's connection to the replicated database of this host."""

    SchemaEditorClass = overrides.DatabaseSchemaEditor
    client_class = overrides.DatabaseClient
    creation_class = overrides.DatabaseCreation
    features_class = overrides.DatabaseFeatures
    introspection_class = overrides.DatabaseIntrospection
    ops_class = overrides.DatabaseOperations
    # Whether to create a missing database file, which only the node does. open_apply_port() sets this permanently.
    _makes_file = False
    _aborted_in = ""  # the last savepoint that could not be rolled back to

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        # This is Django's default. pytest-django applies the default under xdist only if ENGINE is literally Django's
        # own.
        test = self.settings_dict.get("TEST", {})
        self.settings_dict["TEST"] = {**test, "NAME": test.get("NAME") or ":memory:"}

    @override
    def get_connection_params(self) -> dict[str, Any]:
        params = super().get_connection_params()
        params["isolation_level"] = None
        params["factory"] = self._make_connection
        return params

    @property
    @override
    def local_transaction(self) -> opening.Transaction:
        transaction: opening.Transaction = self.connection.transaction
        return transaction

    @override
    def connect(self) -> None:
        super().connect()
        opening.wrappers.add(self)
        # The raw connection may outlive this object in the idle pool, and must not keep it alive.
        self.local_transaction.is_of_test_case = partial(_is_in_test_case, weakref.ref(self))
        # Settings made by signal handlers and init_command do not count, because every connection gets them.
        self.connection.has_own_settings = False

    @override
    def get_new_connection(self, conn_params: dict[str, Any]) -> opening.Connection:
        if conn_params["factory"] is SideConnection:
            return super().get_new_connection(conn_params)  # type: ignore[no-any-return]
        self._opened_with = (log_for(self.alias), self.settings_dict["NAME"], dict(self.settings_dict["OPTIONS"]))
        while not self._makes_file and (idle := opening.idle_pool.take(self._opened_with)) is not None:
            transaction = idle.transaction
            # The application may have kept the raw connection, and changed the connection's settings after Django's
            # close().
            if not transaction.has_lost_its_file() and transaction.is_reusable():
                return idle.connection
            transaction.close()
        new: opening.Connection = super().get_new_connection(conn_params)
        new.function_names.clear()  # Django's own functions read no tables
        return new

    def _close(self) -> None:
        """Keep the raw connection open for reuse if it is as good as a new one (see idle_pool.py)."""
        is_unusable = self._makes_file or self.in_atomic_block or self.errors_occurred
        # An exception from a signal handler, as at a task's time limit, can leave the connection's lock held.
        if (
            self.connection is None
            or is_unusable
            or self.local_transaction.lock.locked()
            or not self.local_transaction.is_reusable()
        ):
            super()._close()  # type: ignore[misc]
            return
        with self.wrap_database_errors:
            self.local_transaction.prepare_for_reuse()
        opening.idle_pool.put(self._opened_with, self.connection, self.local_transaction)

    def _make_connection(self, *args: Any, **kwargs: Any) -> opening.Connection:
        in_memory = self.is_in_memory_db()
        log = log_for(self.alias)
        path = "" if in_memory or str(self.settings_dict["NAME"]).startswith("file:") else self._path
        if path and self._makes_file:
            make_database(path)
        elif path and not is_complete(path):
            self._provide_file(log, path)
        with fork_lock:
            if path:
                name = self._absolute_name  # so that the connection notices if a link gets another target
                connection, file = open_existing(
                    name, lambda uri: opening.Connection(*args, **{**kwargs, "database": uri})
                )
            else:
                connection, file = opening.Connection(*args, **kwargs), DatabaseFile("")
            if not in_memory:
                connection.cursor(sqlite3.Cursor).execute("PRAGMA journal_mode = WAL")
            if sys.platform == "darwin":  # any connection may checkpoint rows whose entries the log no longer has
                connection.cursor(sqlite3.Cursor).execute("PRAGMA checkpoint_fullfsync = ON")
            write_lock = self._make_write_lock(f":memory:{id(connection)}")
            transaction = opening.intercept(connection, self.alias, write_lock, log, file)
            transaction.belongs_to_node = self._makes_file
        return connection

    def _provide_file(self, log: TransactionLog, path: str) -> None:
        """Have the node create and fill the missing file (rule: installed snapshots). Raises DatabaseMissing.

        Before there is a cluster, an empty file is complete. Asking the node would create a cluster, for example
        during `makemigrations --check` in an image build, and every container would then start with its log.
        """
        if isinstance(log, NodeLog) and log.would_create_cluster():
            try:
                with self.host_write_lock(), fork_lock:
                    if log.would_create_cluster() and not Path(path).exists():  # unless another process was faster
                        create_empty(path)
            except OSError as error:
                raise DatabaseMissing(
                    f"unable to open database file {path}: {error.strerror}. Its directory must exist and be writable"
                ) from error
        if not is_complete(path):
            log.make_database(path)

    def _make_write_lock(self, unshared: str) -> opening.WriteLock:
        """Return a new handle on the host's write lock for this database.

        `unshared` names the lock if no other connection can see the database.
        """
        name = str(self.settings_dict["NAME"])
        if self.is_in_memory_db():
            return opening.WriteLock(unshared if name == ":memory:" else name, in_memory=True)
        return opening.WriteLock(self._path, in_memory=False)

    @contextlib.contextmanager
    @override
    def host_write_lock(self) -> Iterator[None]:
        """Hold the host's write lock during the block (see BackendPort). The node has priority over waiting writers."""
        with contextlib.closing(self._make_write_lock(":memory:")) as write_lock:
            write_lock.goes_first = True
            write_lock.take()
            yield

    def _cursor(self, name: str | None = None) -> Any:
        forks.notice()
        if self.connection is not None and self.connection.interceptor.must_reconnect():
            self.close()  # super() then opens the new file
        return super()._cursor(name)  # type: ignore[misc]

    @override
    def create_cursor(self, name: str | None = None) -> opening.Cursor:
        cursor: opening.Cursor = self.connection.cursor(factory=opening.Cursor)
        return cursor

    def forked(self) -> None:
        """Close the connection that a forked child has inherited, unless it has an open transaction."""
        if self.connection is None or self.in_atomic_block or self.is_in_memory_db():
            return
        if self.local_transaction.state is State.IDLE:
            self.fetch_open_results()
            super()._close()  # type: ignore[misc]
            self.connection = None

    @override
    def open_apply_port(self) -> opening.ApplyPort:
        self._makes_file = True
        self.ensure_connection()
        return opening.ApplyPort(self.local_transaction)

    @override
    def begin_group(self, term: int) -> opening.SQLiteGroup:
        with self.wrap_database_errors:
            return opening.SQLiteGroup(self)

    @override
    def holds_write_lock(self) -> bool:
        return self.connection is not None and self.local_transaction.cluster_lock.has_schema_lock

    @override
    def configure_for_apply(self) -> None:
        # Take the write lock at BEGIN, because upgrading a read lock later can fail without waiting.
        self.transaction_mode = "IMMEDIATE"
        with self.wrap_database_errors:
            self.connection.execute(f"PRAGMA busy_timeout = {APPLY_BUSY_TIMEOUT_MS}")
            # After a power failure, the node reapplies any lost entries from its own log.
            self.connection.execute("PRAGMA synchronous = NORMAL")
            # In memory, the journal of a statement that changes a large table would be as large as the table.
            self.connection.execute("PRAGMA temp_store = FILE")

    @override
    def begin_filling(self) -> None:
        """Keep applications away from the database file until end_filling(), if the file does not exist yet."""
        path = self._path
        if Path(path).name == ":memory:" or Path(path).exists():
            return
        with self.host_write_lock():  # an application may be in _provide_file()
            if not Path(path).exists():
                Path(path + FILLING).touch()
                remove_journals(path)

    @override
    def end_filling(self) -> None:
        Path(self._path + FILLING).unlink(missing_ok=True)

    @override
    def is_filling(self) -> bool:
        return not is_complete(self._path)

    @property
    def _path(self) -> str:
        return follow_link(self._absolute_name)

    @property
    def _absolute_name(self) -> str:
        return str(Path(str(self.settings_dict["NAME"])).absolute())

    @override
    def enable_constraint_checking(self) -> None:
        """Enable foreign keys without waiting for a leader.

        Django calls this after a migration has committed, so an error here would make the migration seem to have
        failed.
        """
        with local_reads():
            super().enable_constraint_checking()

    @override
    def check_constraints(self, table_names: Any = None) -> None:
        """Check the foreign keys.

        Inside a schema editor, check only those that it may have broken, instead of reading every table.
        """
        self.validate_no_broken_transaction()  # as the stock backend's query does, even if no table has to be checked
        if table_names is None and self.connection is not None:
            table_names = self._tables_that_may_violate_keys()
        super().check_constraints(table_names)

    def _tables_that_may_violate_keys(self) -> list[str] | None:
        """Return the tables that the open schema editor has changed and their children, or None without an editor."""
        transaction = self.local_transaction
        if (changed := transaction.tables_to_check) is None:
            return None
        with transaction.internal():
            schema = transaction.capture.schema
            schema.forget()
            children = {key.table for name in changed for key in schema.referring_to(name)}
            return sorted((changed | children).intersection(schema.table_names()))

    @override
    def table_reader(self) -> opening.TableReader:
        return opening.TableReader(self.alias, Path(self._path))

    def automatic_keys(self, table: str, count: int) -> list[int] | None:
        """Return primary keys for rows that are about to be inserted, or None to let the database assign them."""
        self.ensure_connection()
        with self.wrap_database_errors:
            return opening.automatic_keys(self.local_transaction, table, count)

    @override
    def rule_out_conflicts(self) -> None:
        """Take the cluster's write lock now if the transaction has written without that lock."""
        if self.connection is None:
            return
        transaction = self.local_transaction
        with transaction.lock:
            if transaction.state in (State.WRITING, State.PAUSED):
                transaction.write_under_lock()
            transaction.raise_if_dead()

    @override
    def fetch_open_results(self) -> None:
        if self.connection is not None:
            self.local_transaction.read_ahead()

    @contextlib.contextmanager
    def replaying(self) -> Iterator[None]:
        """Replicate each statement in this block as SQL rather than as rows (rule: schema entries)."""
        self.ensure_connection()
        interceptor: opening.StatementInterceptor = self.connection.interceptor
        interceptor.replays_next = True
        try:
            yield
        finally:
            interceptor.replays_next = False

    def _savepoint_rollback(self, sid: str) -> None:
        """Roll back to a savepoint, but leave an error of raftlog's for the next statement or the commit to raise.

        atomic() swallows errors here and in the RELEASE that follows, and then rolls back the outer block silently.
        """
        try:
            super()._savepoint_rollback(sid)  # type: ignore[misc]
        except (TransactionConflict, DatabaseLocked, TransactionNotProposed) as error:
            with self.local_transaction.lock:
                self.local_transaction.die(error)
            self._aborted_in = sid

    def _savepoint_commit(self, sid: str) -> None:
        if sid != self._aborted_in or self.local_transaction.state is not State.DEAD:
            super()._savepoint_commit(sid)  # type: ignore[misc]
