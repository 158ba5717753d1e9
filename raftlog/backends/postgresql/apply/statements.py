"""Repeats a schema statement, and makes its result equal to the primary's (rules: same definitions, the origin's rows).

Only the statement's changes to the schema are wanted. The statement's code may also read and write rows, and here the
code would meet the commits of transactions that ran beside the statement on the primary. A host therefore takes these
steps:

1. The host gives the small tables that the code has used the rows that the code saw on the primary.
2. The host runs the statement with capture, and compares the definitions that have changed with the primary's.
3. The host undoes the captured changes, including the changes of step 1. The primary's own changes follow as further
   steps.
4. The host adopts the primary's rows for the tables that the statement has created or rewritten.

This runs in the connection's thread, inside the entry's transaction.
"""

from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial

import psycopg

from raftlog.apply.failures import is_refusal
from raftlog.apply.transactions.altered import adopt
from raftlog.apply.transactions.table_schema import TableSchema
from raftlog.apply.transactions.write_set import (
    DELETE,
    INSERT,
    UPDATE,
    Altered,
    Captured,
    Deletes,
    Inserts,
    RowChanges,
    Statement,
    Updates,
)
from raftlog.backends.postgresql.apply import check_constraints, confinement
from raftlog.backends.postgresql.apply.batching_cursor import BatchingCursor
from raftlog.backends.postgresql.apply.materialized_views import refilling
from raftlog.backends.postgresql.apply.row_writer import RowWriter
from raftlog.backends.postgresql.apply.session_settings import SessionSettings
from raftlog.backends.postgresql.apply.table_rows import TableRows
from raftlog.backends.postgresql.capture import deferred
from raftlog.backends.postgresql.capture.changes import (
    BEGIN_SCHEMA_STATEMENT,
    END_SCHEMA_STATEMENT,
    START,
    Capture,
    rows_of,
)
from raftlog.backends.postgresql.capture.net_changes import NetStepBuilder
from raftlog.backends.postgresql.capture.triggers import install
from raftlog.backends.postgresql.catalog.definitions import Tracker
from raftlog.backends.postgresql.catalog.scope import Scope
from raftlog.backends.postgresql.catalog.table_schema import Schema
from raftlog.backends.postgresql.sql import rewriting


class StatementRepeater:
    """Repeats one schema statement on this host, in the four steps above."""

    def __init__(self, cursor: BatchingCursor, schema: Schema, settings: SessionSettings, step: Statement) -> None:
        assert step.result is not None  # check_write_set() has seen to that
        self._cursor = cursor
        self._schema = schema
        self._rows = TableRows(cursor, schema)
        self._settings = settings
        self._step = step
        self._result = step.result
        self._relations: list[int] | None = None  # of the statement's Scope, once it has run
        self.differences: list[str] = []  # from the primary's result. They also explain an error of repeat()

    def repeat(self) -> None:
        """Run the statement, and collect in `differences` how its result differs from the primary's.

        Raises Refused, or the driver's errors.
        """
        with closing(Capture(self._cursor, self._schema)) as capture:
            self.differences += self._run_with_fewest_effects(capture)
            self._schema.forget()
            added = [name for name in self._result.added_tables if self._schema.find(name)]
            install(self._cursor, list(map(self._schema.sql_name, added)), self._relations)
            if self._relations is None:
                rewriting.rewrite_definitions(self._cursor)
            self.differences += self._undo(capture)
        differing = [each.table for each in self._result.outputs if not self._adopt(each)]
        self.differences += [f"the rows of {name} differ" for name in differing]

    def _run_with_fewest_effects(self, capture: Capture) -> list[str]:
        """Run the statement without the project's triggers, unless those triggers turn out to change the schema."""
        self._cursor.execute("SAVEPOINT raftlog_statement")
        try:
            is_same = not self._run(capture, with_triggers=False)
        except psycopg.Error as error:
            if not is_refusal(error):
                raise
            is_same = False
        if is_same:
            self._cursor.execute("RELEASE raftlog_statement")
            return []
        self._cursor.execute("ROLLBACK TO raftlog_statement; RELEASE raftlog_statement")
        self._schema.forget()
        return self._run(capture, with_triggers=True)

    def _run(self, capture: Capture, *, with_triggers: bool) -> list[str]:
        """Run the statement with capture, and return how its definitions differ from the primary's (steps 1 and 2)."""
        cursor, step, result = self._cursor, self._step, self._result
        capture.clear()
        cursor.execute(START)
        for each in result.inputs:
            adopt(self._rows, each)
        scope = Scope(cursor, step.sql)
        tracker = Tracker(cursor, scope)
        with confinement.runner(cursor, step) as execute:
            cursor.execute(BEGIN_SCHEMA_STATEMENT)
            if with_triggers:
                cursor.execute("SET LOCAL session_replication_role = origin")
            # The primary has checked the body of a function, which may name temporary tables of a database session
            # there.
            self._settings.switch_to_origin(step.settings | {"check_function_bodies": "off"})
            check_constraints.run_statement(cursor, step.sql, execute)
            if with_triggers:  # now, so that what they write is undone too
                check_constraints.attempt(cursor, partial(self._fire_deferred, execute))
            capture.discard_rolled_back()
            self._settings.switch_back()
            cursor.execute(END_SCHEMA_STATEMENT)
        scope.extend()
        self._relations = scope.relations
        return tracker.differences(result.definitions, result.major_version)

    def _fire_deferred(self, execute: Callable[[str], object]) -> None:
        deferred.fire_all(self._cursor, execute)
        execute(deferred.DEFER)

    def _undo(self, capture: Capture) -> list[str]:
        """Undo the row changes that were captured (step 3).

        Return a difference for each table that was truncated only here, because that cannot be undone.
        """
        adopted = {each.table for each in self._result.outputs}
        tables: dict[int, TableSchema] = {}  # by OID
        truncated: set[str] = set()

        def inverses() -> Iterator[Captured]:
            for change in capture.take_changes_backwards():
                table = self._schema.find_by_oid(change.number)
                if table is None or table.name in adopted:
                    continue
                if change.kind == "T":
                    truncated.add(table.name)
                else:
                    tables[change.number] = table
                    yield _inverse(rows_of(change, table, change.number))

        builder = NetStepBuilder(tables, self._schema.default_path)
        builder.add_all(inverses())
        for step in builder.all_steps():
            assert isinstance(step, Inserts | Updates | Deletes)
            table = self._schema.table(builder.tables[step.table][0])
            writer = RowWriter(self._cursor, self._rows, table)
            check_constraints.write_rows(self._cursor, table.oid, partial(writer.write, step))
        return [f"table {name} was truncated only here" for name in sorted(truncated)]

    def _adopt(self, altered: Altered) -> bool:
        """Give a table the primary's rows, and return whether it now has them (step 4)."""
        table = self._schema.find(altered.table)
        if table is None:
            return False
        if table.is_view and self._rows.fingerprint(table) != altered.sum:
            with refilling(self._cursor, self._schema.sql_name(table.name)) as copy:
                for row in altered.rows:
                    copy.write_row(row)
            return self._rows.fingerprint(table) == altered.sum
        return table.is_view or adopt(self._rows, altered) == altered.sum


def _inverse(changes: RowChanges) -> RowChanges:
    """Return the changes that undo these, beginning with the newest row."""
    operation = {INSERT: DELETE, UPDATE: UPDATE, DELETE: INSERT}[changes.operation]
    return RowChanges(operation, changes.table, changes.new[::-1], changes.old[::-1])
