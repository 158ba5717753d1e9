"""Finds the tables that a transaction's schema statements have altered, so that its entry can describe them.

They are found by asking the server, because functions can alter tables too. Other transactions may change the schema at
the same time, so a table counts only if this one has locked it or written to it. Its rows are read only if they may
differ between hosts, or if there are few (rule: the origin's rows).

Runs in the connection's thread, which owns all fields.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

from psycopg import errors
from psycopg.pq import TransactionStatus

from raftlog.apply.transactions.altered import KeptTable
from raftlog.apply.transactions.fingerprint import EMPTY
from raftlog.apply.transactions.write_set import Altered
from raftlog.backends.postgresql.capture.settings import query
from raftlog.backends.postgresql.schema.rows import TableRows
from raftlog.backends.postgresql.schema.setup import SET_CANONICAL
from raftlog.backends.postgresql.schema.table_schema import HAS_ROWS, PostgreSQLTable
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.backends.postgresql.sql.replayable import computes
from raftlog.exceptions.database import NotReplicable
from raftlog.sql.files import load_sql
from raftlog.sql.tokens import Words, postgresql_tokens

_SQL: Final = load_sql(__name__, has_rows=HAS_ROWS)
_NOT_EMPTY: Final = "SELECT oid::bigint FROM unnest(%s::oid[]) AS oid WHERE pg_relation_size(oid) > 0"
_COLUMNS_AFTER: Final = "SELECT attname::text FROM pg_attribute WHERE attrelid = %s AND attnum > %s"
_BECOME_OWNER: Final = "SELECT set_config('role', pg_get_userbyid(relowner), true) FROM pg_class WHERE oid = %s"
_HIDDEN_ROWS_REFUSAL: Final = (
    "this transaction computes values in table {} while it changes the schema, and its role may not read all rows of "
    "that table. Run it as the table's owner"
)
# A statement with one of these words may change a name that appears in the text of rows.
_RENAMES: Final = ("RENAME", "SCHEMA", "ATTRIBUTE", "DROP", "DO", "CALL", "SELECT")
_SNAPSHOT_REFUSAL: Final = (
    "this transaction computes values in table {} while it changes the schema, and its snapshot may not show all rows "
    "of that table. Run it at READ COMMITTED"
)


class _TableState(NamedTuple):
    """What the catalog and the statistics show about a table."""

    schema: str
    table: str
    column_count: int  # including dropped columns
    file_node: int  # changes when the table is rewritten, truncated or refreshed
    rows_written: int  # by this transaction
    columns: str  # a summary of their numbers and types
    enum_labels: list[str]  # of the enum types of its columns
    names_objects: bool  # the text of its rows depends on composite types, or on the names of database objects
    is_locked: bool  # by this transaction, in a stronger mode than reading or writing rows takes


class Altering:
    """The altered tables of one transaction, by their OIDs."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._cursor = session.cursor
        self._schema = session.schema
        # Each altered table's name before the transaction, or "" if the transaction has created it.
        self._old_names: dict[int, str] = {}
        # The tables whose row images a statement may have changed.
        self._changed: set[int] = set()
        # The tables with values that may differ between hosts -> how many of their first columns have no such values.
        self._computed: dict[int, int] = {}

    @property
    def has_computed(self) -> bool:
        return bool(self._computed)

    @contextmanager
    def statement(self, sql: str) -> Iterator[None]:
        """Wrap a schema statement, and note the tables that it has altered."""
        before = self._states()
        words = Words(postgresql_tokens(sql))
        yield
        after = self._states()
        filled: set[int] = set()
        redefined: set[int] = set()
        for oid, old in before.items():
            if (new := after.get(oid)) is None:
                self._old_names.setdefault(oid, self._name(old))
                continue
            # Renaming an enum label, for example, changes the text of rows without touching or locking their table.
            has_lost_labels = not set(old.enum_labels) <= set(new.enum_labels)
            has_other_text = has_lost_labels or (new.names_objects and words.has(_RENAMES))
            if not new.is_locked:
                is_affected = has_other_text or new.rows_written != old.rows_written or new.schema != old.schema
                if not is_affected:
                    continue
                self._lock(new)  # otherwise open transactions would commit rows that no longer fit
            self._old_names.setdefault(oid, self._name(old))
            if new.file_node != old.file_node or new.rows_written != old.rows_written:
                filled.add(oid)
            elif has_other_text or new.columns != old.columns:
                redefined.add(oid)
        for oid in after.keys() - before.keys():
            if after[oid].is_locked:
                self._old_names[oid] = ""
                filled.add(oid)
        self._note_rows(words, before, filled, redefined)

    def note_refreshed(self, oid: int) -> None:
        """Stored code has refreshed this materialized view, whose query may have other results on each host."""
        self._old_names.setdefault(oid, self._name(self._states()[oid]))
        self._changed.add(oid)
        self._computed[oid] = 0

    def _note_rows(self, words: Words, before: dict[int, _TableState], filled: set[int], redefined: set[int]) -> None:
        """Note which tables may now have values that differ between hosts.

        The statement has written rows into the tables `filled`, and changed the columns of those in `redefined`.
        """
        self._changed |= filled | redefined
        suspects = filled if self._computed else set()  # their rows may stem from values that were computed earlier
        if (filled or redefined) and self._computes(words):
            suspects = filled | redefined
        if not suspects:
            return
        only_adds_columns = words[0] == "ALTER" and not words.has(("USING", "TYPE", "EXPRESSION"))
        for (oid,) in query(self._cursor, _NOT_EMPTY, list(suspects)):
            unaffected = before[oid].column_count if only_adds_columns and oid in before else 0
            self._computed[oid] = min(unaffected, self._computed.get(oid, unaffected))

    def describe(self, *, has_snapshot: bool) -> tuple[list[Altered], list[str]]:
        """Return WriteSet.altered and Origin.views. Call this last, because it changes the transaction's settings."""
        self._session.run(SET_CANONICAL)
        self._schema.forget()
        states = self._states()
        rows = TableRows(self._cursor, self._schema)
        existing = {self._name(state) for state in states.values()}
        dropped_or_renamed = {name for name in self._old_names.values() if name and name not in existing}
        altered = [Altered(name, EMPTY) for name in sorted(dropped_or_renamed)]
        views = []
        for oid, old_name in sorted(self._old_names.items()):
            if oid not in states or not states[oid].is_locked:  # a rollback to a savepoint has undone the change
                continue
            name = self._name(states[oid])
            table = self._schema.table(name)
            if table.is_view:
                views.append(name)
            # A snapshot may lack the rows that others have committed since, unless the table is new.
            may_miss_rows = has_snapshot and old_name != ""
            if oid in self._computed:
                if may_miss_rows and not table.is_view:
                    raise NotReplicable(_SNAPSHOT_REFUSAL.format(name))
                columns = self._computed_columns(table)
                with self._all_rows_visible(oid, name):
                    altered.append(KeptTable(rows, name).computed(columns))
            elif name == old_name and oid not in self._changed:
                altered.append(Altered(name, None, is_unchanged=True))
            elif self._sees_all_rows(oid) and rows.is_small(table) and not may_miss_rows:
                altered.append(KeptTable(rows, name).altered(None))
            else:
                altered.append(Altered(name, None))
        return altered, views

    def _computed_columns(self, table: PostgreSQLTable) -> list[int] | None:
        """Return the positions of the columns whose values may differ between hosts, or None if any may."""
        unaffected = self._computed[table.oid]
        added = [name for (name,) in query(self._cursor, _COLUMNS_AFTER, table.oid, unaffected)]
        if not unaffected:
            return None
        return [table.positions[name] for name in added if name in table.positions]

    def _sees_all_rows(self, oid: int) -> bool:
        return bool(query(self._cursor, _SQL["sees_all_rows"], oid))

    @contextmanager
    def _all_rows_visible(self, oid: int, name: str) -> Iterator[None]:
        """Let the block read all rows of a table, because the other hosts would delete those that the entry lacks.

        If the current role cannot, the block runs in a savepoint as the table's owner, without forced row security.
        """
        if self._sees_all_rows(oid):
            yield
            return
        self._session.run("SAVEPOINT raftlog_rows")
        with suppress(errors.InsufficientPrivilege):
            query(self._cursor, _BECOME_OWNER, oid)
            self._session.run(f"ALTER TABLE ONLY {self._schema.sql_name(name)} NO FORCE ROW LEVEL SECURITY")
        if self._session.status is TransactionStatus.INERROR:
            raise NotReplicable(_HIDDEN_ROWS_REFUSAL.format(name))
        yield
        self._session.run("ROLLBACK TO raftlog_rows; RELEASE raftlog_rows")

    def _states(self) -> dict[int, _TableState]:
        return {oid: _TableState(*state) for oid, *state in query(self._cursor, _SQL["table_states"])}

    def _name(self, state: _TableState) -> str:
        return self._schema.name(state.schema, state.table)

    def _lock(self, state: _TableState) -> None:
        sql = "SELECT FROM pg_matviews WHERE (schemaname, matviewname) = (%s, %s)"
        if not query(self._cursor, sql, state.schema, state.table):  # LOCK refuses a materialized view
            self._session.run(f"LOCK ONLY {self._schema.sql_name(self._name(state))} IN SHARE ROW EXCLUSIVE MODE")

    def _computes(self, words: Words) -> bool:
        """Return whether a statement may store values that differ between hosts. With an event trigger, any may."""
        has_triggers = query(self._cursor, "SELECT 1 FROM pg_event_trigger WHERE evtenabled <> 'D'")
        return (words[0], words[1]) != ("ALTER", "TABLE") or bool(has_triggers) or computes(self._cursor, words)
