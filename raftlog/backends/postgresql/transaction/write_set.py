"""Builds the write set of a transaction that is about to commit, from its captured changes and its final state."""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple, cast

import msgspec

from raftlog.apply.metadata.changes import ChangeCollector
from raftlog.apply.transactions.column_names import column_names_of
from raftlog.apply.transactions.fingerprint import as_sum
from raftlog.apply.transactions.table_schema import TableSchema
from raftlog.apply.transactions.write_set import (
    FORMAT,
    Captured,
    EndOfCall,
    Origin,
    Replay,
    RowChanges,
    SequencePositions,
    WriteSet,
)
from raftlog.backends.postgresql.capture.net_changes import NetStepBuilder
from raftlog.backends.postgresql.catalog import unreadable_values
from raftlog.backends.postgresql.catalog.settings import query
from raftlog.backends.postgresql.catalog.table_schema import HAS_UNUSUAL_COLUMN, PostgreSQLTable, Schema
from raftlog.backends.postgresql.transaction.current import CurrentTransaction
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__, has_unusual_column=HAS_UNUSUAL_COLUMN)
FINAL_STATE: Final = _SQL["final_state"]


class FinalState(NamedTuple):
    """What the server reports about a transaction that is about to commit."""

    top: str  # of the stack of captured changes (capture/stack.py)
    sequences: str | None  # JSON with the position of each sequence that the transaction has used (capture/effects.sql)
    # JSON with the number of rows that the transaction has written to each table (capture/effects.sql).
    counts: str | None
    schema_version: int | None
    isolation: str
    is_read_only: bool

    @property
    def has_snapshot(self) -> bool:
        """Whether all of the transaction's statements see one snapshot."""
        return not self.isolation.startswith("read ")


def build_write_set(current: CurrentTransaction, gid: str, final: FinalState) -> WriteSet:
    """Return the write set of a transaction that is about to commit.

    Call this last, because describing altered tables changes the transaction's settings. Raises NotReplicable.
    """
    schema = current.session.schema
    changes, table_schemas = current.session.capture.parse(final.counts)
    builder = NetStepBuilder(table_schemas, schema.default_path)
    summary = _Summary(schema, table_schemas)
    builder.add_all(summary.add_each(_check_each(current, changes, table_schemas)))
    if final.sequences:
        positions = msgspec.json.decode(final.sequences, type=list[tuple[str, int, bool]])
        builder.add_all([SequencePositions(positions)])

    altered = current.altering.describe(has_snapshot=final.has_snapshot) if current.altering else []
    if current.altering:  # the rows that a schema statement writes to its own tables are not captured
        for (oid,) in query(current.session.cursor, _SQL["refilled_relations"]):
            unreadable_values.check_table(current.session.cursor, schema.table_by_oid(oid))

    steps = builder.all_steps()  # this completes the builder's flags, tables and differences
    differences = {name: as_sum(total) for name, total in builder.differences.items()}
    if altered:  # the transaction may have written to a table, and then renamed or dropped that table
        differences = {name: difference for name, difference in differences.items() if schema.find(name)}
    altered_tables = [each.table for each in altered]
    partitioned_tables = current.altering.partitioned_tables() if current.altering else set()
    origin = Origin(
        epoch=current.begun.epoch,
        gid=gid,
        differences=differences,
        replayed=summary.replayed,
        changes=msgspec.msgpack.encode(summary.feed.finish(partitioned_tables.union(altered_tables))),
    )

    return WriteSet(
        format=FORMAT,
        base=current.begun.base,
        flags=builder.flags,
        tables=builder.tables,
        steps=steps,
        read_tables=[],
        read_rows=[],
        altered=altered,
        origin=origin,
        group=current.group,
        column_names=builder.column_names() + column_names_of(map(schema.find, altered_tables)),
    )


def _check_each(
    current: CurrentTransaction, changes: Iterable[Captured], table_schemas: dict[int, TableSchema]
) -> Iterator[Captured]:
    """Pass the changes on, and refuse rows that the other hosts could not load."""
    for change in changes:
        if isinstance(change, RowChanges):
            table = cast(PostgreSQLTable, table_schemas[change.table])
            unreadable_values.check_images(current.session.cursor, table, change.new)
        yield change


class _Summary:
    """What every host records about a transaction: its large statements, and its part of the change feed."""

    def __init__(self, schema: Schema, table_schemas: dict[int, TableSchema]) -> None:
        self._schema = schema
        self._table_schemas = table_schemas
        self.replayed: list[str] = []  # the tables of the large statements that are replicated as SQL
        self.feed = ChangeCollector()

    def add_each(self, changes: Iterable[Captured]) -> Iterator[Captured]:
        """Add the changes while passing them on, because they may not all fit in memory."""
        for change in changes:
            if isinstance(change, Replay):
                self.replayed.append(change.table)
                table = self._schema.find(change.table)  # None if the transaction has since renamed or dropped it
                self.feed.add_table(table.name_in_feed if table else change.table, change.count)
            elif isinstance(change, EndOfCall):
                self.feed.end_call(change.position)
            elif isinstance(change, RowChanges):
                self.feed.captured(self._table_schemas[change.table], change)
            yield change
