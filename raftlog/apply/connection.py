"""The database connection through which a node applies its log."""

import contextlib
from collections.abc import Iterator, Sequence
from typing import Any

from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from raftlog.apply.batch import SHORT, Entry
from raftlog.apply.metadata.applied import Applied, read_applied
from raftlog.apply.metadata.tables import has_tables
from raftlog.apply.modes import Mode
from raftlog.apply.port import TransactionPort, port_of
from raftlog.apply.transactions.applier import AdmitGroup
from raftlog.apply.transactions.report import ApplyReport
from raftlog.apply.transactions.write_set import decode_write_set
from raftlog.exceptions.apply import DatabaseReplaced, UnknownEntry
from raftlog.exceptions.consensus import InvalidEntry, MalformedEntry
from raftlog.raft.consensus.entries import HEADER_BYTES, WRITE_SET_KINDS


class ApplyConnection:
    """Wraps the creating thread's `connections[alias]`. Only that thread uses the wrapper, so no lock is needed."""

    def __init__(self, alias: str) -> None:
        self.alias = alias
        self.connection: BaseDatabaseWrapper = connections[alias]
        self.driver_error: type[Exception] = self.connection.Database.Error  # type: ignore[attr-defined]
        self.is_open = False  # False: open() must come before the next transaction. Changes: open(), close()
        self.port = port_of(self.connection)
        self.transactions: TransactionPort  # set by open()
        # For example "SQLite 3.40.1". Set by open(), because a server may be upgraded. Any thread may read this.
        self.release = ""

    def open(self) -> Applied:
        """Connect or reconnect, and return the database's log position.

        Raises DatabaseReplaced if raftlog's tables are gone, and Django's database errors.
        """
        self.close()
        self.transactions = self.port.apply_port()
        self.connection.ensure_connection()
        self.port.configure_for_apply()
        self.release = f"{self.connection.display_name} {'.'.join(map(str, self.connection.get_database_version()))}"
        if not has_tables(self.connection):
            raise DatabaseReplaced(
                f"DATABASES[{self.alias!r}] no longer contains raftlog's tables, so it must have been replaced. "
                "The node will rebuild it automatically"
            )
        applied = read_applied(self.connection)
        self.is_open = True
        return applied

    def close(self) -> None:
        self.is_open = False
        self.connection.close()

    @contextlib.contextmanager
    def transaction(self, mode: Mode, payloads: Sequence[bytes]) -> Iterator[Any]:
        """Open the apply transaction for the entries in `payloads`, and yield a cursor for raftlog's own tables.

        The transaction is *short* if no entry changes the schema or the cluster. A short transaction bypasses
        Django's savepoints and wrappers, which cost more than applying a row.
        Raises RetryBatch and Django's database errors.
        """
        kinds = {payload[0] for payload in payloads}
        short = self.transactions.short_transaction(mode) if mode is not Mode.SINGLE and kinds <= SHORT else None
        if short is not None:
            with self.connection.wrap_database_errors, short as cursor:
                yield cursor
            return
        with self.connection.wrap_database_errors:
            self.transactions.end_short_transactions()
        around: contextlib.AbstractContextManager[None] = contextlib.nullcontext()
        if mode is Mode.SINGLE and payloads[0][0] in WRITE_SET_KINDS:
            with contextlib.suppress(InvalidEntry):  # apply_transaction() deals with the error
                around = self.transactions.foreign_keys_for(decode_write_set(payloads[0][HEADER_BYTES:]))
        atomic = transaction.atomic(using=self.alias, durable=True)
        with self.connection.wrap_database_errors, around, atomic, self.connection.cursor() as cursor:
            yield cursor

    def apply_transaction(self, entry: Entry, mode: Mode, admit_group: AdmitGroup) -> ApplyReport:
        """Apply a transaction or schema entry. Raises RetryBatch, UnknownEntry, database errors."""
        try:
            return self.transactions.apply(entry.index, entry.payload[HEADER_BYTES:], mode, entry.log_time, admit_group)
        except MalformedEntry as error:
            return ApplyReport.malformed(error)
        except InvalidEntry as error:
            raise UnknownEntry(f"entry {entry.index}: {error}") from error

    def was_changed_elsewhere(self) -> bool:
        """Return whether another connection has committed since the last call. Raises Django's database errors."""
        with self.connection.wrap_database_errors:
            return self.transactions.was_changed_elsewhere()
