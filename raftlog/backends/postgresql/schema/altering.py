"""Finds the tables that a transaction's schema statements have altered, so that its entry can describe them.

They are found by asking the server, because functions can alter tables too. Other transactions may change the schema at
the same time, so a table counts only if this one has locked the table. The rows of such a table are sent with the
statement if they may differ between hosts (rule: the origin's rows). What a statement writes to any other table is
captured.

Runs in the connection's thread, which owns all fields.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

from psycopg import errors
from psycopg.pq import TransactionStatus

from raftlog.apply.transactions.altered import KeptTable
from raftlog.apply.transactions.fingerprint import EMPTY
from raftlog.apply.transactions.write_set import Altered
from raftlog.backends.postgresql.apply.table_rows import TableRows
from raftlog.backends.postgresql.capture.replayable import computes
from raftlog.backends.postgresql.catalog import table_states
from raftlog.backends.postgresql.catalog.scope import Locks, Scope, own_locks
from raftlog.backends.postgresql.catalog.settings import query
from raftlog.backends.postgresql.catalog.table_schema import PostgreSQLTable
from raftlog.backends.postgresql.catalog.table_states import ROW_LOCKS, TableState, TableStates
from raftlog.backends.postgresql.own_objects.setup import SET_CANONICAL
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.backends.postgresql.sql.statements import extension_name
from raftlog.exceptions.database import NotReplicable
from raftlog.sql.files import load_sql
from raftlog.sql.tokens import Words

_SQL: Final = load_sql(__name__)
_NOT_EMPTY: Final = "SELECT oid::bigint FROM unnest(%s::oid[]) AS oid WHERE pg_relation_size(oid) > 0"
_COLUMNS_AFTER: Final = "SELECT attname::text FROM pg_attribute WHERE attrelid = %s AND attnum > %s"
_BECOME_OWNER: Final = "SELECT set_config('role', pg_get_userbyid(relowner), true) FROM pg_class WHERE oid = %s"
# A statement with one of these words may change a name that appears in the text of rows.
_RENAMES: Final = ("RENAME", "SCHEMA", "ATTRIBUTE", "DROP", "DO", "CALL", "SELECT")

_HIDDEN_ROWS_REFUSAL: Final = (
    "this statement computes values in table {} while it changes the schema, and its role may not read all rows of "
    "that table. Run it as the table's owner"
)
_SNAPSHOT_REFUSAL: Final = (
    "this statement computes values in table {} while it changes the schema, and the transaction's snapshot may not "
    "show all rows of that table. Run it at READ COMMITTED"
)
_UNKNOWN_TABLE_REFUSAL: Final = (
    "this statement changes the schema and uses table {}, which another program has created on this server, so other "
    "hosts may not have it. Drop that table with the same program, and create it through Django"
)
_OUT_OF_SCOPE_REFUSAL: Final = (
    "this statement has unexpectedly altered table {}, probably because another transaction was changing the same "
    "tables. Run it again, or put it in a DO block"
)


class AlteredTables(NamedTuple):
    """What one statement has done to tables."""

    # The names of the tables that need raftlog's triggers.
    added: list[str]
    # The rows that the other hosts must have after the statement.
    rows: list[Altered]
    # The OIDs of those tables and of the dropped ones. What was captured of them is of no use.
    replaced: frozenset[int]


class Altering:
    """The altered tables of one transaction, by their OIDs."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._cursor = session.cursor
        self._schema = session.schema
        # Each altered table's name before the transaction, or "" if the transaction has created the table.
        self._old_names: dict[int, str] = {}
        # The tables whose row images a statement may have changed.
        self._changed: set[int] = set()
        # The dates and times that the text of the transaction's statements has given (clock_constants.py).
        self.given_moments: set[str] = set()
        # The partitioned tables to which each partition has belonged, before or after any statement.
        self._partition_roots: dict[int, set[str]] = {}

    def states(self, scope: Scope) -> TableStates:
        """Read the tables before or after a statement, and note the partitions among them."""
        if scope.is_whole:  # a smaller scope has no partitions
            for oid, root in self._schema.partition_roots().items():
                self._partition_roots.setdefault(oid, set()).add(root)
        return table_states.read(self._cursor, scope.relations, scope.locks)

    # One statement

    def after_statement(self, scope: Scope, before: TableStates, truncated: Collection[int]) -> AlteredTables:
        """Note the tables that a statement has altered since states() returned `before`. Raises NotReplicable."""
        words = scope.words
        after = self.states(scope)
        self._refuse_unknown_tables(before, after, scope.locks)
        self._refuse_out_of_scope(scope, after)
        known = {oid: state for oid, state in before.items() if state.is_replicated}
        created = {oid for oid in after.keys() - before.keys() if after[oid].is_locked}
        created |= _claimed_tables(words, after)
        dropped = known.keys() - after.keys()
        for oid in dropped:
            self._note_altered(oid, known[oid])
        self._old_names |= {oid: "" for oid in created if not after[oid].is_view}

        changed = set(created)
        for oid in known.keys() & after.keys():
            old, new = known[oid], after[oid]
            # Renaming an enum label, for example, changes the text of rows without touching or locking their table.
            has_lost_labels = not set(old.enum_labels) <= set(new.enum_labels)
            has_other_text = has_lost_labels or (new.names_objects and words.has(_RENAMES))
            if not new.is_locked:
                if not has_other_text and new.schema == old.schema:
                    continue
                self._lock(new)  # otherwise open transactions would commit rows that no longer fit
            self._note_altered(oid, old)
            is_filled = new.file_node != old.file_node or new.rows_written != old.rows_written or oid in truncated
            if is_filled or has_other_text or new.columns != old.columns:
                changed.add(oid)
        self._changed |= changed

        computed = changed if changed and self._computes(words) else set()
        only_adds_columns = words[0] == "ALTER" and not words.has(("USING", "TYPE", "EXPRESSION"))
        old_columns = {oid: known[oid].column_count for oid in computed & known.keys()} if only_adds_columns else {}
        rows = self._rows_of({oid: after[oid] for oid in computed}, old_columns)
        without_triggers = [oid for oid in created | (known.keys() & after.keys()) if not after[oid].is_replicated]
        return AlteredTables([self._name(after[oid]) for oid in without_triggers], rows, frozenset(computed | dropped))

    def rows_of_view(self, oid: int) -> list[Altered]:
        """Return the rows of a materialized view that stored code has refreshed. Raises NotReplicable."""
        return self._rows_of(table_states.read(self._cursor, [oid], locks={}), old_columns={})

    def small_tables(self, locks: Locks, states: TableStates) -> list[Altered]:
        """Return the rows of the small tables that code with these locks uses, and that others may write meanwhile."""
        shared = [oid for oid, modes in locks.items() if oid in states and ROW_LOCKS.issuperset(modes)]
        found = []
        with self._reading() as rows:
            for oid in sorted(shared):
                if states[oid].is_replicated and not states[oid].is_view and self._sees_all_rows(oid):
                    table = self._schema.table_by_oid(oid)
                    if rows.is_small(table):
                        found.append(KeptTable(rows, table.name).whole())
        return found

    def _note_altered(self, oid: int, old: TableState) -> None:
        if not old.is_view:  # a materialized view has no fingerprint
            self._old_names.setdefault(oid, self._name(old))

    def _refuse_unknown_tables(self, before: TableStates, after: TableStates, locks: Locks) -> None:
        """Refuse a statement that has used a table which the log has not created (rule: replicated tables)."""
        unknown = {oid: state for oid, state in before.items() if not (state.is_replicated or state.extension)}
        for oid, old in unknown.items():
            is_used = after[oid].locks != old.locks if oid in after else oid in locks
            if is_used:
                raise NotReplicable(_UNKNOWN_TABLE_REFUSAL.format(self._name(old)))

    def _refuse_out_of_scope(self, scope: Scope, after: TableStates) -> None:
        """Refuse a statement that has altered a table whose earlier state was not read, or has read an unknown one."""
        outside = [after[oid] for oid in after.keys() & scope.created]
        outside = [state for state in outside if state.is_replicated or not scope.may_have_created(state.table)]
        if scope.other_locks:
            outside += table_states.read(self._cursor, scope.other_locks, scope.other_locks).values()
        for state in outside:
            if not (state.is_replicated or state.extension):
                raise NotReplicable(_UNKNOWN_TABLE_REFUSAL.format(self._name(state)))
            if state.is_locked:
                raise NotReplicable(_OUT_OF_SCOPE_REFUSAL.format(self._name(state)))

    def _rows_of(self, tables: TableStates, old_columns: dict[int, int]) -> list[Altered]:
        """Read tables whose values may differ between hosts, except in their first `old_columns` columns."""
        if not tables:
            return []
        not_empty = {oid for (oid,) in query(self._cursor, _NOT_EMPTY, list(tables))}
        found = [Altered(self._name(tables[oid]), EMPTY, is_whole=True) for oid in sorted(tables.keys() - not_empty)]
        if not not_empty:
            return found
        has_snapshot = not self._session.fetch_value("SHOW transaction_isolation").startswith("read ")
        with self._reading() as rows:
            for oid in sorted(not_empty):
                table = self._schema.table_by_oid(oid)
                # A snapshot may lack the rows that others have committed since, unless the table is new.
                if has_snapshot and self._old_names.get(oid):
                    raise NotReplicable(_SNAPSHOT_REFUSAL.format(table.name))
                columns = self._columns_after(table, old_columns.get(oid, 0))
                with self._all_rows_visible(oid, table.name):
                    found.append(KeptTable(rows, table.name).computed(columns))
        return found

    def _columns_after(self, table: PostgreSQLTable, old_columns: int) -> list[int] | None:
        """Return the positions of the columns that a statement has added, or None if it may have changed any."""
        if not old_columns:
            return None
        added = [name for (name,) in query(self._cursor, _COLUMNS_AFTER, table.oid, old_columns)]
        return [table.positions[name] for name in added if name in table.positions]

    @contextmanager
    def _reading(self) -> Iterator[TableRows]:
        """Let the block read rows as every host does, and then restore the database session's own settings."""
        self._schema.forget()
        self._session.run(f"SAVEPOINT raftlog_reading; {SET_CANONICAL}")
        try:
            yield TableRows(self._cursor, self._schema)
        except NotReplicable:
            self._session.run("ROLLBACK TO raftlog_reading; RELEASE raftlog_reading")
            raise
        self._session.run("ROLLBACK TO raftlog_reading; RELEASE raftlog_reading")

    # The whole transaction

    def describe(self, *, has_snapshot: bool) -> list[Altered]:
        """Return WriteSet.altered. Call this last, because this method changes the transaction's settings."""
        self._session.run(SET_CANONICAL)
        self._schema.forget()
        states = table_states.read(self._cursor, self._old_names, own_locks(self._cursor))
        rows = TableRows(self._cursor, self._schema)
        altered = [Altered(name, EMPTY) for name in sorted(self._dropped_or_renamed(states))]
        for oid, old_name in sorted(self._old_names.items()):
            if oid not in states or not states[oid].is_locked:  # a rollback to a savepoint has undone the change
                continue
            name = self._name(states[oid])
            # A snapshot may lack the rows that others have committed since, unless the table is new.
            may_miss_rows = has_snapshot and old_name != ""
            if name == old_name and oid not in self._changed:
                altered.append(Altered(name, None, is_unchanged=True))
            elif self._sees_all_rows(oid) and rows.is_small(self._schema.table(name)) and not may_miss_rows:
                altered.append(KeptTable(rows, name).altered(None))
            else:
                altered.append(Altered(name, None))
        return altered

    def partitioned_tables(self) -> set[str]:
        """Return the partitioned tables that were renamed, or have an altered, attached or removed partition."""
        altered = [roots for oid, roots in self._partition_roots.items() if oid in self._old_names or len(roots) > 1]
        return {root for roots in altered for root in roots}

    def _dropped_or_renamed(self, altered: TableStates) -> set[str]:
        """Return the old names that no table has any longer."""
        names = {name for name in self._old_names.values() if name} - set(map(self._name, altered.values()))
        # After a rollback to a savepoint, another transaction may have given one to a new table.
        return {name for name in names if (table := self._schema.find(name)) is None or table.is_view}

    # Helpers

    def _sees_all_rows(self, oid: int) -> bool:
        return bool(query(self._cursor, _SQL["sees_all_rows"], oid))

    @contextmanager
    def _all_rows_visible(self, oid: int, name: str) -> Iterator[None]:
        """Let the block read all rows of a table, because the other hosts would delete the rows that the entry lacks.

        If the current role cannot, the block runs in a savepoint as the table's owner, without forced row security.
        """
        if self._sees_all_rows(oid):
            yield
            return
        self._session.run("SAVEPOINT raftlog_rows")
        with suppress(errors.InsufficientPrivilege):
            query(self._cursor, _BECOME_OWNER, oid)
            if not self._sees_all_rows(oid):
                self._session.run(f"ALTER TABLE ONLY {self._schema.sql_name(name)} NO FORCE ROW LEVEL SECURITY")
        if self._session.status is TransactionStatus.INERROR:
            raise NotReplicable(_HIDDEN_ROWS_REFUSAL.format(name))
        yield
        self._session.run("ROLLBACK TO raftlog_rows; RELEASE raftlog_rows")

    def _name(self, state: TableState) -> str:
        return self._schema.name(state.schema, state.table)

    def _lock(self, state: TableState) -> None:
        if not state.is_view:  # LOCK refuses a materialized view
            self._session.run(f"LOCK ONLY {self._schema.sql_name(self._name(state))} IN SHARE ROW EXCLUSIVE MODE")

    def _computes(self, words: Words) -> bool:
        """Return whether a statement may store values that differ between hosts. With an event trigger, any may."""
        has_triggers = query(self._cursor, "SELECT 1 FROM pg_event_trigger WHERE evtenabled <> 'D'")
        return (words[0], words[1]) != ("ALTER", "TABLE") or bool(has_triggers) or computes(self._cursor, words)


def _claimed_tables(words: Words, states: TableStates) -> set[int]:
    """Return the tables of an extension that an administrator has installed, if a CREATE EXTENSION now names it."""
    if (words[0], words[1]) != ("CREATE", "EXTENSION"):
        return set()
    extension = extension_name(words)
    return {oid for oid, state in states.items() if state.extension == extension and not state.is_replicated}
