"""PostgreSQL storage for row and table versions (state_machine/transactions/versions.py) and auto-increment counters.

Only one connection at a time applies entries: that of the node's apply thread or, when entries are applied inline, the
holder of the advisory lock.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from psycopg.sql import SQL

from raftlog.backends.postgresql.pipeline import Pipeline
from raftlog.state_machine.transactions import versions
from raftlog.state_machine.transactions.table_schema import quoted

# Table -> its columns with their types. Those before `changed` are the key.
_COLUMNS: Final = {
    "raftlog_tables": {
        "name": "text",
        **dict.fromkeys(versions.TableVersions._fields, "bigint"),
        "fingerprint": "bytea",
    },
    "raftlog_rows": {"name": "text", "id": "bigint", "changed": "bigint"},
}
# A command may have set a role that can only read the counters.
_SET_COUNTER: Final = SQL("""
SELECT set_config('raftlog.role', current_setting('role'), true); SET LOCAL role = none;
INSERT INTO {}raftlog_counters VALUES ({}, {}) ON CONFLICT (name) DO UPDATE SET value = excluded.value;
SELECT set_config('role', current_setting('raftlog.role'), true)""")
_MOVE_SEQUENCES: Final = """
SELECT setval(q.seqrelid::regclass, given.value)
FROM unnest(%s::text[], %s::bigint[]) AS given (name, value) JOIN pg_sequence q ON q.seqrelid = to_regclass(given.name)
WHERE given.value BETWEEN q.seqmin AND q.seqmax AND coalesce(pg_sequence_last_value(q.seqrelid), 0) < given.value"""


class Versions(versions.BaseVersions):
    """`schema` holds raftlog's tables. Every statement names it, because the search_path may not include it."""

    vendor = "postgresql"
    placeholder = "%s"
    _cursor: Pipeline

    def __init__(self, cursor: Pipeline, schema: str) -> None:
        super().__init__(cursor)
        self.own = f"{quoted(schema)}."

    def forget(self) -> None:
        super().forget()
        self._checkpoint: dict[str, versions.TableVersions] | None = None  # raftlog_tables, once a pipeline has read it
        # Sequence -> the key that it must have passed at the commit. Changes: move_sequence(), forget().
        self._sequences: dict[str, int] = {}

    def _stored_table(self, name: str) -> versions.TableVersions:
        if not self._cursor.defers:
            return super()._stored_table(name)
        if self._checkpoint is None:
            self._checkpoint = self._stored_tables()
        return self._checkpoint.get(name, versions.NO_VERSIONS)

    def may_have_changed(self, names: set[str], base: int) -> set[str]:
        return names if self._cursor.defers else super().may_have_changed(names, base)

    def counter(self, name: str) -> int:
        """Return the last auto-increment key allocated for table `name`, or 0."""
        return int(self._rows("SELECT max(value) FROM {}raftlog_counters WHERE name = %s", name)[0][0] or 0)

    def set_counter(self, name: str, value: int) -> None:
        """Write the counter immediately, so that rolling back to a savepoint reverts it along with the rows."""
        self._cursor.execute(_SET_COUNTER.format(SQL(self.own), name, value), prepare=False)

    def move_sequence(self, sequence: str, value: int) -> None:
        """Advance the sequence past `value` before the commit. No apply result depends on sequences."""
        if sequence:
            self._sequences[sequence] = max(self._sequences.get(sequence, 0), value)

    def close(self, index: int) -> bytes:
        recent = self.open()
        newest = max(recent.last_data, recent.last_schema)
        sql = f"SELECT ARRAY({_MOVE_SEQUENCES}), setval('raftlog.newest', %s)"
        self._cursor.defer(sql, (list(self._sequences), list(self._sequences.values()), newest))
        checkpoint, due = self._checkpoint, self._due.tables
        encoded = super().close(index)
        if self._cursor.defers:  # the next transaction continues from here, unless this one fails
            self._open, self._checkpoint = recent, checkpoint
            if checkpoint is not None:
                checkpoint.update(due)
        return encoded

    def _write(self, sql: str, parameters: Sequence[object]) -> None:
        self._cursor.defer(sql, parameters)

    def _stored_row(self, name: str, ids: Sequence[int]) -> Any:
        # The subquery forces one index lookup per ID, whatever the planner believes about the table's size.
        one = "SELECT changed FROM {}raftlog_rows WHERE name = %s AND id = given"
        return self._rows(f"SELECT max(({one})) FROM unnest(%s::bigint[]) AS given", name, list(ids))[0][0]

    def _store(self, table: str, rows: Sequence[tuple[Any, ...]]) -> None:
        if rows:
            columns = list(_COLUMNS[table])
            key, others = ", ".join(columns[: columns.index("changed")]), columns[columns.index("changed") :]
            arrays = ", ".join(f"%s::{kind}[]" for kind in _COLUMNS[table].values())
            sql = f"INSERT INTO {self.own}{table} SELECT * FROM unnest({arrays}) ON CONFLICT ({key}) DO UPDATE SET "
            sql += ", ".join(f"{column} = excluded.{column}" for column in others)
            self._cursor.defer(sql, [list(column) for column in zip(*rows, strict=True)])
