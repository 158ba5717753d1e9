"""The interface that raftlog requires of a database backend, beyond Django's own.

The backends in `raftlog.backends` derive from TransactionPort and BackendPort, and override what their database needs.
`port_of(connection)` returns the port of the replicated database's connection.

This module has no models, because backends are imported before Django's apps are loaded.
"""

import contextlib
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Protocol

from django.core.exceptions import ImproperlyConfigured

# Every process loads the ports, but not what passes through them.
lazy from raftlog.apply.modes import Mode
lazy from raftlog.apply.transactions.applier import AdmitGroup, BaseApplier
lazy from raftlog.apply.transactions.fingerprint import Unhashed
lazy from raftlog.apply.transactions.report import ApplyReport
lazy from raftlog.apply.transactions.write_set import CallGroup, UpkeepStatement, WriteSet
lazy from raftlog.raft.server.problems import Problem


class LocalTransaction(Protocol):
    """What a port needs from its connection's BaseTransaction."""

    @property
    def applier(self) -> BaseApplier: ...

    def internal(self) -> AbstractContextManager[None]: ...


class TransactionPort:
    """Applies transactions to one connection. See BackendPort.apply_port().

    Called by the connection's thread, inside an apply transaction.
    """

    def __init__(self, transaction: LocalTransaction) -> None:
        self._transaction = transaction
        self.applier: BaseApplier = transaction.applier

    def leave(self) -> None:
        """Return the connection to the application, at the end of BackendPort.applying()."""
        raise NotImplementedError

    def waits_for(self) -> Problem | None:
        """Describe the program that blocks this connection, if there is one. Thread-safe."""
        return None

    def short_transaction(self, mode: Mode) -> AbstractContextManager[Any] | None:
        """Return a transaction for entries that change no schema, or None if unsupported.

        The transaction yields a cursor for raftlog's own tables that accepts Django's placeholders.
        """
        raise NotImplementedError

    def primary_epoch(self) -> int:
        """Return the epoch in which this host is PostgreSQL's primary after the entries so far, or 0."""
        return 0

    def primary_id(self) -> str:
        """Return the member that is PostgreSQL's primary after the entries so far, or ""."""
        return ""

    def has_committed(self, index: int) -> bool:
        """Return whether this host, as PostgreSQL's primary, has committed the transaction of the current entry.

        That commit of entry `index` is separate from the apply transaction, and so remains if apply() raises or is
        rolled back.
        """
        return False

    def may_commit_later(self) -> bool:
        """Return whether the apply transaction's commit can be postponed (PostgreSQL only).

        It can if queries already see the effects of the entries so far, and none waits for the commit.
        """
        return False

    def close_gate(self) -> None:
        """End the transactions on this PostgreSQL primary, and admit no more. Called between apply transactions."""

    def end_short_transactions(self) -> None:
        """Undo what short transactions have left in the database session.

        A transaction is *short* if none of its entries changes the schema or the cluster.

        Called before a transaction of any other kind.
        """

    def foreign_keys_for(self, write_set: WriteSet) -> AbstractContextManager[None]:
        """Configure foreign key enforcement around the transaction of a single entry."""
        return contextlib.nullcontext()

    def apply(self, index: int, body: bytes, mode: Mode, log_time: int, admit_group: AdmitGroup) -> ApplyReport:
        """Apply a transaction or schema entry. Raises RetryBatch, InvalidEntry, ApplyStopped, the driver's errors."""
        raise NotImplementedError

    def close_versions(self, index: int) -> bytes:
        """Return the row and table versions for the apply metadata after the last entry, `index`."""
        with self._transaction.internal():
            return bytes(self.applier.versions.close(index))

    def take_unhashed(self) -> Unhashed:
        """Return and clear the tables that entries have left unhashed, or whose checksums they have completed."""
        found, self.applier.versions.unhashed = self.applier.versions.unhashed, {}
        return found

    def take_upkeep(self) -> list[UpkeepStatement]:
        """Return and clear the statements that the applied entries want run in the background."""
        statements, self.applier.upkeep = self.applier.upkeep, []
        return statements

    def release_space(self) -> None:
        """Shrink files that have grown only temporarily. Called often, between transactions."""

    def was_changed_elsewhere(self) -> bool:
        """Return whether another connection has committed since the last call. The first call may return True."""
        raise NotImplementedError


class Blocked(BaseException):
    """Ends a call that may wait no longer for a lock. A function's `except Exception` must not handle this."""


class GroupPort:
    """The open transaction in which a worker runs a group of calls, each in a savepoint (commands/running/group.py).

    Called by the connection's thread. Methods raise Django's database errors.
    """

    blocker = ""  # describes the transaction for which the latest call could wait no longer. The group must then end
    waited = 0.0  # seconds for which the calls have waited for locks
    # Gets each increase of `waited`, during the wait. The worker sets this.
    on_lock_wait: Callable[[float], None] = staticmethod(lambda seconds: None)

    def limiting_lock_waits(self, wait_until: float) -> AbstractContextManager[None]:
        """Wrap one call, which may briefly wait for locks, but not beyond `wait_until` on the monotonic clock.

        At the limit, `blocker` is set, and the statement and end_call() raise Blocked (rule: blocked calls).
        """
        return contextlib.nullcontext()

    def end_call(self, position: int) -> None:
        """Check the deferred constraints as a commit would, and attribute the latest changes to this call."""
        raise NotImplementedError

    def raise_if_aborted(self) -> None:
        """Raise the reason if raftlog or the database has rolled the whole transaction back."""
        raise NotImplementedError

    def can_continue(self) -> bool:
        """Return whether another call would find the transaction like a new one, apart from the earlier calls' rows."""
        raise NotImplementedError

    def blocks_others(self) -> bool:
        """Return whether another connection to this database is waiting for one of the transaction's locks."""
        raise NotImplementedError

    def has_changed_session(self) -> bool:
        """Return whether the calls have left something in the connection that outlasts the transaction."""
        raise NotImplementedError

    def attach(self, group: CallGroup) -> None:
        """Add the calls to the transaction's entry, which is then proposed even if no row has changed."""
        raise NotImplementedError

    def interrupt(self) -> None:
        """End a running statement that would keep a signal handler from running. Thread-safe."""


class BackendPort:
    """One thread's connection to a database."""

    def begin_group(self, term: int) -> GroupPort:
        """Begin a command worker's transaction, as the first thing inside atomic(). Raises Django's database errors.

        Waits until the previous group of the leader's `term` has ended.
        """
        raise NotImplementedError

    def has_failed_statement(self) -> bool:
        """Return whether the open transaction accepts nothing but a rollback, because of an error (PostgreSQL only)."""
        return False

    def has_conflicted(self) -> bool:
        """Return whether a conflict has aborted the open transaction, even if the application caught the error."""
        return False

    def holds_write_lock(self) -> bool:
        """Return whether this connection holds the cluster's write lock between transactions (SQLite only).

        It does so for a schema editor.
        """
        return False

    def configure_for_apply(self) -> None:
        """Configure the connection for applying the log, once the apply thread has connected.

        Raises Django's database errors.
        """
        raise NotImplementedError

    def applying(self) -> AbstractContextManager[TransactionPort]:
        """Return a context in which the connection applies the log, so that its writes are committed locally."""
        raise NotImplementedError

    def apply_port(self) -> TransactionPort:
        """Return the port through which the apply thread applies the log.

        Unlike that of applying(), it lasts for as long as this connection is open.
        """
        raise NotImplementedError

    def begin_filling(self) -> None:
        """Keep applications from opening a new database file until end_filling().

        The node calls this just before it opens its database.
        """

    def end_filling(self) -> None:
        """Let applications open the database."""

    def is_filling(self) -> bool:
        """Return whether applications are still kept from opening the database."""
        return False

    def host_write_lock(self) -> AbstractContextManager[None]:
        """Return a context in which no other connection on this host can write. This connection must be closed."""
        return contextlib.nullcontext()

    def unblocking(self, raw: Any) -> AbstractContextManager[None]:
        """Return a context in which application transactions that block the driver connection `raw` are cancelled."""
        return contextlib.nullcontext()

    def begin_consistent(self, raw: Any) -> None:
        """Begin a read-only PostgreSQL transaction on `raw` whose rows are exactly those of its applied index."""
        raw.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")

    def end_transactions(self, raw: Any) -> None:
        """Roll back this server's transactions before a snapshot is installed, if it was PostgreSQL's primary."""

    def note_replaced(self, raw: Any) -> None:
        """Record that a snapshot has replaced the database (PostgreSQL only).

        This is called in the transaction that installs the snapshot, before the commit.
        """

    def node_parameters(self) -> dict[str, Any]:
        """Return the parameters that replace the ones of DATABASES on the node's own connections."""
        return {}

    def project_role(self, raw: Any) -> str:
        """Return the role under which the project's statements run (PostgreSQL only).

        `raw` is a connection of the node.
        """
        raise NotImplementedError

    def pooler_problem(self) -> str:
        """Return why the node cannot get database sessions of its own with this connection's database, or ""."""
        return ""

    def table_reader(self) -> Any:
        """Return a TableReader (operations/divergence/table_reader.py) with its own connection."""
        raise NotImplementedError

    def fetch_open_results(self) -> None:
        """Fetch the rest of every open result, so that the next query reads the newest state."""

    def rule_out_conflicts(self) -> None:
        """Take the locks that an optimistic transaction has gone without, or raise its conflict now."""

    def may_have_snapshot(self) -> bool:
        """Return False if the open transaction has certainly not chosen the state that it reads yet."""
        return True


def port_of(connection: Any) -> BackendPort:
    """Return the port of `connections[alias]`. Raises ImproperlyConfigured unless it has a raftlog ENGINE."""
    if not isinstance(connection, BackendPort):
        raise ImproperlyConfigured(
            f"DATABASES[{connection.alias!r}] has the ENGINE {connection.settings_dict['ENGINE']}, which cannot be "
            "replicated. Set it to raftlog.backends.sqlite3 or raftlog.backends.postgresql"
        )
    return connection
