"""Applies transactions and schema changes to a database: certifies each at its index, then writes its rows in order.

`BaseApplier.apply` runs inside the caller's open transaction, which may contain other entries. The result depends only
on the state that earlier entries left, never on a setting. An entry whose result is not APPLIED changes nothing.

An applier has no lock, and is used only by the connection's thread.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, Final, Protocol

from raftlog.apply.administration import dialect_of
from raftlog.apply.modes import Mode, RetryBatch
from raftlog.apply.transactions.altered import Rows
from raftlog.apply.transactions.column_names import COLUMN_NAMES_TABLE, ColumnNameStore, column_names_of
from raftlog.apply.transactions.entry import BaseEntry
from raftlog.apply.transactions.fingerprint import sum_of
from raftlog.apply.transactions.fragments import FRAGMENT_TABLE, FragmentStore
from raftlog.apply.transactions.report import ApplyReport
from raftlog.apply.transactions.results import ApplyResult, ApplyStatus, Refused, Unexplained
from raftlog.apply.transactions.table_schema import TableSchema, UnsupportedTable
from raftlog.apply.transactions.versions import NO_VERSIONS, BaseVersions, Recent, TableVersions
from raftlog.apply.transactions.well_formed import check_values, check_write_set
from raftlog.apply.transactions.write_set import (
    FAST_PATH,
    CallGroup,
    UpkeepStatement,
    WriteSet,
    decode_write_set,
)
from raftlog.exceptions.consensus import InvalidEntry, MalformedEntry

# What Python raises for a value of the wrong shape, but also for a bug in this release.
_UNEXPECTED: Final = (
    ArithmeticError,
    AssertionError,
    AttributeError,
    LookupError,
    TypeError,
    ValueError,
    UnsupportedTable,
)

# Raises Refused unless the transaction of a worker's calls may commit.
type AdmitGroup = Callable[[CallGroup], None]


class TableSchemas(Protocol):
    """A connection's cache of the schemas of its tables."""

    def find(self, name: str, /) -> TableSchema | None: ...

    def forget(self) -> None: ...


class BaseApplier(ABC):
    """Applies transaction and schema entries through one connection. Each backend has a subclass."""

    def __init__(self, cursor: Any, schema: TableSchemas, rows: Rows, versions: BaseVersions, **reading: Any) -> None:
        self.cursor = cursor  # the driver's
        self.connection = cursor.connection
        self.schema = schema
        self.rows = rows
        self.versions = versions
        self.fragments = FragmentStore(cursor, versions.schema_prefix, versions.placeholder, **reading)
        self.column_names = ColumnNameStore(cursor, versions.schema_prefix, versions.placeholder)
        self.log_time = 0  # the entry's, if a node applies it. The backend's port sets this
        self.upkeep: list[UpkeepStatement] = []  # applied since the last TransactionPort.take_upkeep()

    @property
    def applied_index(self) -> int:
        return self.versions.positions().applied

    def create_tables(self, existing_tables: Callable[[], Sequence[TableSchema]]) -> None:
        """Create the tables that an applier needs, in the caller's transaction. See BaseVersions.make_tables()."""

        def adopt_existing_tables() -> Mapping[str, TableVersions]:
            tables = existing_tables()
            self.column_names.add(column_names_of(tables))
            return {table.name: self._first_versions(table) for table in tables}

        for statement in (FRAGMENT_TABLE, COLUMN_NAMES_TABLE):
            self.cursor.execute(statement.format(**dialect_of(self.versions.vendor)))
        self.versions.make_tables(adopt_existing_tables)

    def _first_versions(self, table: TableSchema) -> TableVersions:
        """Return the initial versions of an existing table, with its fingerprint if the table is small.

        A large table is unhashed as of the first entry, so that the site need not wait until it has been read.
        """
        if self.rows.is_small(table):
            return NO_VERSIONS._replace(fingerprint=sum_of(self.rows.images(table)))
        return NO_VERSIONS._replace(unhashed=1)

    def apply(
        self, index: int, write_set: WriteSet, mode: Mode = Mode.SINGLE, admit_group: AdmitGroup | None = None
    ) -> ApplyReport:
        """Certify and apply the entry at `index`. The caller begins the transaction and closes the versions.

        InvalidEntry leaves no change. After RetryBatch or a driver error, the caller must roll back.
        """
        check_write_set(write_set, self.versions.vendor)
        self.versions.open()
        self.prepare()
        if write_set.fragments is None:
            return self._apply(index, write_set, write_set, mode, admit_group)
        try:
            whole = self.fragments.assemble(write_set.fragments)
            check_write_set(whole, self.versions.vendor)
        except Refused as refused:
            report = ApplyReport.of(write_set, refused.apply_result)
        except MalformedEntry as error:
            report = ApplyReport.malformed(error, has_origin=write_set.origin is not None)
        else:
            report = self._apply(index, write_set, whole, mode, admit_group)
        self.prepare()
        self.fragments.delete(write_set.fragments.stream)
        return report

    def _run(self, entry: BaseEntry, write_set: WriteSet, admit_group: AdmitGroup | None) -> ApplyResult:
        """Run an entry and return its apply result.

        An unexpected exception is a result only if the entry is demonstrably at fault (rule: malformed entries).
        """
        if write_set.group is not None and admit_group is not None:
            admit_group(write_set.group)
        try:
            return entry.run()
        except _UNEXPECTED as error:
            check_values(write_set, self.versions.vendor, self.schema.find)
            raise InvalidEntry(
                f"this version of raftlog fails on a transaction with {error!r}. Report this as a bug, and install a "
                "version that can apply it"
            ) from error

    def _apply(
        self, index: int, logged: WriteSet, write_set: WriteSet, mode: Mode, admit_group: AdmitGroup | None
    ) -> ApplyReport:
        """Apply `write_set`, which is either the entry's own, `logged`, or was assembled from its fragments."""
        entry = self.new_entry(index, write_set)
        saved = None if mode is Mode.TOGETHER else self.versions.savepoint()
        if saved:
            self.cursor.execute("SAVEPOINT raftlog_entry")

        try:
            apply_result = self._run(entry, write_set, admit_group)
        except MalformedEntry as error:
            self._roll_back(saved)
            has_origin = logged.origin is not None
            # The primary commits its transaction without reading the steps.
            report = ApplyReport.malformed(error, has_origin=has_origin, is_certain=not has_origin)
        except InvalidEntry:
            self._roll_back(saved)  # so that the entries before this one can be committed
            raise
        except (Refused, self.connection.Error) as error:
            apply_result = error.apply_result if isinstance(error, Refused) else self.apply_result_of(error)
            if saved or entry.is_certified:  # only then may the entry have changed rows
                self._roll_back(saved)
            report = ApplyReport.of(logged, apply_result)
            if apply_result.kind is ApplyStatus.REFUSED:
                report.unexplained = entry.other_result() or Unexplained("", None, str(error), is_refusal=True)
            # A row from the insert fast path may legitimately violate a CHECK or NOT NULL constraint.
            elif apply_result.kind is not ApplyStatus.INTEGRITY or not write_set.flags & FAST_PATH:
                report.unexplained = entry.unexplained(apply_result.reason, getattr(error, "row", None))
        else:
            self.column_names.add(write_set.column_names)
            report = ApplyReport.of(logged, apply_result)
            report.differences, report.changes = entry.finish()
            report.unexplained = entry.other_result()
        if saved:
            self.cursor.execute("RELEASE raftlog_entry")
        return report

    def _roll_back(self, saved: Recent | None) -> None:
        """Undo the entry. Without a savepoint, the whole batch has to be applied again."""
        if not saved:
            raise RetryBatch(Mode.GUARDED)
        self.undo()
        self.versions.restore(saved)

    def apply_and_commit(self, index: int, body: bytes | WriteSet) -> ApplyReport:
        """Apply an entry without a node, in a transaction of its own."""
        write_set = decode_write_set(body) if isinstance(body, bytes) else body
        try:
            with self.transaction_for(write_set):
                report = self.apply(index, write_set)
                self.versions.write(self.versions.close(index))
        except BaseException:
            self.versions.forget()
            self.schema.forget()
            raise
        return report

    @abstractmethod
    def new_entry(self, index: int, write_set: WriteSet) -> BaseEntry:
        """Return the object that applies one entry."""

    @abstractmethod
    def prepare(self) -> None:
        """Bring the connection's settings and `schema` up to date before an entry."""

    @abstractmethod
    def undo(self) -> None:
        """Roll back to the savepoint raftlog_entry."""

    @abstractmethod
    def apply_result_of(self, error: Any) -> ApplyResult:
        """Convert a driver error into the result that every node reaches, or re-raise a nondeterministic error."""

    @abstractmethod
    def transaction_for(self, write_set: WriteSet) -> AbstractContextManager[None]:
        """Open a transaction for only this entry."""
