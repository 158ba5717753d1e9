"""Checks an entry's foreign keys and deferrable constraints, whose triggers don't fire while it is applied."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any, Final

from raftlog.backends.postgresql.foreign_keys import OPERATOR, Reference
from raftlog.backends.postgresql.pipeline import FINDS_NOTHING, Pipeline
from raftlog.backends.postgresql.table_schema import Schema, Table
from raftlog.state_machine.transactions.certify import MAX_SUSPECTS, ForeignKeyCheck
from raftlog.state_machine.transactions.table_schema import quoted

MAX_DEFERRED: Final = 32  # values of one key. For more, one query with its round trip costs less than one for each

# Each deferrable unique or exclusion constraint: its name, condition and expressions, and when two rows collide.
_DEFERRABLE: Final = f"""
SELECT c.conname, coalesce(pg_get_expr(x.indpred, x.indrelid), 'true'),
    string_agg(format('%%s AS e%%s', pg_get_indexdef(x.indexrelid, i, false), i), ', '),
    string_agg(format('(a.e%%1$s %%2$s b.e%%1$s%%3$s%%4$s)', i,
        {
    OPERATOR.replace("%", "%%").format('''coalesce(c.conexclop[i], (
            SELECT amopopr FROM pg_amop JOIN pg_opclass k ON k.oid = x.indclass[i - 1] AND amopfamily = k.opcfamily
            WHERE amoplefttype = k.opcintype AND amoprighttype = k.opcintype AND amopstrategy = 3))''')
},
        (SELECT format(' COLLATE %%s.%%I', collnamespace::regnamespace, collname) FROM pg_collation
         WHERE oid = x.indcollation[i - 1] AND NOT collisdeterministic),
        CASE WHEN x.indnullsnotdistinct THEN format(' OR a.e%%1$s IS NULL AND b.e%%1$s IS NULL', i) END), ' AND ')
FROM pg_constraint c JOIN pg_index x ON x.indexrelid = c.conindid, generate_series(1, x.indnkeyatts) AS i
WHERE c.conrelid = %s::regclass AND c.contype IN ('p', 'u', 'x') AND c.condeferrable GROUP BY 1, 2 ORDER BY 1"""


class References(ForeignKeyCheck):
    """Belongs to one entry, and to its thread. Call removed() while the row is still there."""

    _cursor: Pipeline
    _schema: Schema

    def __init__(self, cursor: Pipeline, schema: Schema) -> None:
        super().__init__(cursor, schema)
        # Written rows that have generated values, and the values that they had before an update.
        self._unread: list[tuple[Reference, Table, Sequence[Any], list[Any]]] = []

    def written(
        self, table_schema: Any, image: Sequence[Any], changed: Sequence[int] | None = None, old: Sequence[Any] = ()
    ) -> None:
        """As in PostgreSQL, an update from `old` that keeps a value may leave it dangling under a NOT VALID key."""
        super().written(table_schema, image, changed)
        for key in table_schema.generated_keys:
            if not key.is_from_parent:
                self._unread.append((key, table_schema, image, self._read(key, table_schema, old) if old else []))

    def removed(self, table_schema: Any, image: Sequence[Any], changed: Sequence[int] | None = None) -> None:
        super().removed(table_schema, image, changed)
        for key in table_schema.generated_keys:
            if key.is_from_parent:
                for values in self._read(key, table_schema, image):
                    self.suspect(key, values)

    def _read(self, key: Reference, table_schema: Table, image: Sequence[Any]) -> list[Any]:
        """Return the values that the database has generated for this row."""
        sql, parameters = table_schema.select_row([f"{quoted(name)}::text" for name in key.own_columns], image)
        return list(self._cursor.execute(sql.encode(), parameters).fetchall())

    def read_written(self) -> None:
        """Call this before an update, which may give a row another primary key."""
        while self._unread:
            key, table_schema, image, before = self._unread.pop()
            for values in self._read(key, table_schema, image):
                if values not in before:
                    self.suspect(key, values)

    def drop_valid(self) -> None:
        if len(self._unread) > MAX_SUSPECTS:
            self.read_written()
        super().drop_valid()

    def dangling(self) -> str:
        self.read_written()
        if self._cursor.defers:
            for key, found in self._by_key():
                for values in found if len(found) <= MAX_DEFERRED else ():
                    self._cursor.defer(_check_one(key), values, FINDS_NOTHING)
                    del self._suspects[key, values]
        return super().dangling()

    def _find_dangling(self) -> Iterator[tuple[Reference, tuple[Any, ...]]]:
        for key, found in self._by_key():
            columns = [list(column) for column in zip(*found, strict=True)]
            rows = self._cursor.execute(_check_many(key).encode(), columns).fetchall()
            yield from ((key, found[number - 1]) for (number,) in rows)

    def _by_key(self) -> list[tuple[Reference, list[tuple[Any, ...]]]]:
        by_key: dict[Any, list[tuple[Any, ...]]] = {}
        for key, values in self._suspects:
            by_key.setdefault(key, []).append(values)
        return [(key, found) for key, found in by_key.items() if self._schema.find(key.table)]  # it may be dropped


@lru_cache(1024)
def _check_one(key: Reference) -> str:
    values = ", ".join(f"%s::text::{kind} AS k{number}" for number, kind in enumerate(key.types))
    return f"FROM (SELECT {values}) AS given WHERE {key.dangles.replace('%', '%%')}"


def _check_many(key: Reference) -> str:
    values = ", ".join(f"k{number}::{kind} AS k{number}" for number, kind in enumerate(key.types))
    arrays, names = ", ".join(["%s::text[]"] * len(key.types)), ", ".join(f"k{n}" for n in range(len(key.types)))
    return (
        f"SELECT number FROM (SELECT {values}, number FROM unnest({arrays}) WITH ORDINALITY AS t ({names}, number)) "
        f"AS given WHERE {key.dangles.replace('%', '%%')} ORDER BY number"
    )


def violated_constraint(cursor: Pipeline, table_schema: Table, keys: Sequence[Sequence[Any]] | None) -> str:
    """Return the name of a deferrable constraint that the rows with these keys, or any rows, violate; or ""."""
    for name, *texts in cursor.execute(_DEFERRABLE.encode(), [table_schema.sql_name]).fetchall():
        condition, expressions, collide = (text.replace("%", "%%") for text in texts)
        rows = f"SELECT ctid, {expressions} FROM ONLY {table_schema.sql_name} AS raftlog_row WHERE {condition}"
        written = rows if keys is None else f"{rows} AND {table_schema.has_given_key}"
        # Without LIMIT, because the planner would expect an early match and scan the table.
        sql = f"SELECT count(*) FROM ({written}) AS a WHERE EXISTS (SELECT FROM ({rows}) AS b "
        sql += f"WHERE a.ctid <> b.ctid AND {collide})"
        if cursor.execute(sql.encode(), [] if keys is None else table_schema.key_arrays(keys)).fetchall()[0][0]:
            return str(name)
    return ""
