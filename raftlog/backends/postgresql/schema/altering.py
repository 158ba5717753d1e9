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
_ADDED: Final = "SELECT attname::text FROM pg_attribute WHERE attrelid = %s AND attnum > %s"
_BECOME_OWNER: Final = "SELECT set_config('role', pg_get_userbyid(relowner), true) FROM pg_class WHERE oid = %s"
_HIDDEN_ROWS_REFUSAL: Final = (
    "this transaction computes values in table {} while it changes the schema, and its role may not read all rows of "
    "that table. Run it as the table's owner"
)
_RENAMES: Final = ("RENAME", "SCHEMA", "ATTRIBUTE", "DROP", "DO", "CALL", "SELECT")
_SNAPSHOT_REFUSAL: Final = (
    "this transaction computes values in table {} while it changes the schema, and its snapshot may not show all rows "
    "of that table. Run it at READ COMMITTED"
)


class _TableState(NamedTuple):
    """What the catalog and the statistics show about a table."""

    schema: str
    table: str
    width: int  # including dropped columns
    file: int
    written: int  # rows, by this transaction
    columns: str
    labels: list[str]  # of its enums
    names_objects: bool  # the text of its rows depends on composite types, or on the names of database objects
    is_locked: bool


class Altering:
    """The altered tables of one transaction, by their OIDs."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._cursor = session.cursor
        self._schema = session.schema
        self._old_names: dict[int, str] = {}  # "" for a new table
        self._changed: set[int] = set()  # those whose row images a statement may have changed
        # Those of them with values that may differ between hosts, and how many leading columns have none.
        self._computed: dict[int, int] = {}

    @property
    def has_computed(self) -> bool:
        return bool(self._computed)

    @contextmanager
    def statement(self, sql: str) -> Iterator[None]:
        """Wrap a schema statement."""
        before = self._states()
        words = Words(postgresql_tokens(sql))
        yield
        after = self._states()
        filled: set[int] = set()
        reshaped: set[int] = set()
        for oid, old in before.items():
            if (new := after.get(oid)) is None:
                self._old_names.setdefault(oid, self._name(old))
                continue
            has_other_text = not set(old.labels) <= set(new.labels) or (new.names_objects and words.has(_RENAMES))
            if not new.is_locked and (has_other_text or new.written != old.written or new.schema != old.schema):
                self._lock(new)  # open transactions would commit rows that no longer fit
            elif not new.is_locked:
                continue
            self._old_names.setdefault(oid, self._name(old))
            if (new.file, new.written) != (old.file, old.written):
                filled.add(oid)
            elif has_other_text or new.columns != old.columns:
                reshaped.add(oid)
        for oid in after.keys() - before.keys():
            if after[oid].is_locked:
                self._old_names[oid] = ""
                filled.add(oid)
        self._note_rows(words, before, filled, reshaped)

    def note_refreshed(self, oid: int) -> None:
        """Stored code has refreshed this materialized view, whose query may have other results on each host."""
        self._old_names.setdefault(oid, self._name(self._states()[oid]))
        self._changed.add(oid)
        self._computed[oid] = 0

    def _note_rows(self, words: Words, before: dict[int, _TableState], filled: set[int], reshaped: set[int]) -> None:
        """A statement has written rows into the tables `filled`, and changed the columns of those in `reshaped`."""
        self._changed |= filled | reshaped
        suspects = filled if self._computed else set()  # their rows may stem from values that were computed earlier
        if (filled or reshaped) and self._computes(words):
            suspects = filled | reshaped
        if not suspects:
            return
        only_adds = words[0] == "ALTER" and not words.has(("USING", "TYPE", "EXPRESSION"))
        for (oid,) in query(self._cursor, _NOT_EMPTY, list(suspects)):
            width = before[oid].width if only_adds and oid in before else 0
            self._computed[oid] = min(width, self._computed.get(oid, width))

    def describe(self, *, has_snapshot: bool) -> tuple[list[Altered], list[str]]:
        """Return WriteSet.altered and Origin.views. Call this last, because it changes the transaction's settings."""
        self._session.run(SET_CANONICAL)
        self._schema.forget()
        states = self._states()
        rows = TableRows(self._cursor, self._schema)
        existing = {self._name(state) for state in states.values()}
        altered = [Altered(name, EMPTY) for name in sorted({*self._old_names.values()} - existing - {""})]
        views = []
        for oid, old_name in sorted(self._old_names.items()):
            if oid not in states or not states[oid].is_locked:  # a rollback to a savepoint has undone the change
                continue
            name = self._name(states[oid])
            table = self._schema.table(name)
            if table.is_view:
                views.append(name)
            if oid in self._computed:
                if has_snapshot and old_name and not table.is_view:
                    raise NotReplicable(_SNAPSHOT_REFUSAL.format(name))
                columns = self._computed_columns(table)
                with self._all_rows_visible(oid, name):
                    altered.append(KeptTable(rows, name).computed(columns))
            elif name == old_name and oid not in self._changed:
                altered.append(Altered(name, None, is_unchanged=True))
            elif self._sees_all_rows(oid) and rows.is_small(table) and not (has_snapshot and old_name):
                altered.append(KeptTable(rows, name).altered(None))
            else:
                altered.append(Altered(name, None))
        return altered, views

    def _computed_columns(self, table: PostgreSQLTable) -> list[int] | None:
        """Return the positions of the columns whose values may differ between hosts, or None if any may."""
        unaffected = self._computed[table.oid]
        added = [name for (name,) in query(self._cursor, _ADDED, table.oid, unaffected)]
        if not unaffected:
            return None
        return [table.positions[name] for name in added if name in table.positions]

    def _sees_all_rows(self, oid: int) -> bool:
        return bool(query(self._cursor, _SQL["sees_all_rows"], oid))

    @contextmanager
    def _all_rows_visible(self, oid: int, name: str) -> Iterator[None]:
        """The other hosts would delete the rows that a policy hides. A table's owner can lift its policies briefly."""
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
