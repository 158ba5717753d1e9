"""Names the locks that changes to rows need: those of the table, the row, its unique values and its parent rows.

Every host derives the same names, because they are made of the canonical text of the values (setup.CANONICAL). They
are hints only: a name that differs can cause a conflict at commit, but no wrong result.

Runs in the connection's thread, without a lock. Rule: statement locks.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from itertools import takewhile
from operator import attrgetter
from typing import Any, Final, NamedTuple

import psycopg

from raftlog.backends.postgresql.capture import Change
from raftlog.backends.postgresql.locking_clauses import KEY_SHARE, NO_KEY_UPDATE, UPDATE
from raftlog.backends.postgresql.row_text import Image, fields, record
from raftlog.backends.postgresql.table_schema import Schema, Table
from raftlog.runtime.lock_modes import Lock, LockMode

MAX_ITEM: Final = 80  # characters of a name; a longer one is replaced by its hash
BATCH: Final = 500  # rows for which one query computes the values of an index

_COLUMNS: Final = """
SELECT ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
             ORDER BY attnum), n.nspname, root.relname
FROM pg_class c JOIN pg_class root ON root.oid = coalesce(pg_partition_root(c.oid), c.oid)
JOIN pg_namespace n ON n.oid = root.relnamespace WHERE c.oid = %s"""
_PARENTS: Final = """
SELECT k.condeferred, n.nspname, root.relname, array_agg(child.attname::text ORDER BY parent.attname),
    array_agg(parent.attname::text ORDER BY parent.attname)
FROM pg_constraint k CROSS JOIN unnest(k.conkey, k.confkey) AS pair (child, parent)
JOIN pg_attribute child ON child.attrelid = k.conrelid AND child.attnum = pair.child
JOIN pg_attribute parent ON parent.attrelid = k.confrelid AND parent.attnum = pair.parent
JOIN pg_class root ON root.oid = coalesce(pg_partition_root(k.confrelid), k.confrelid)
JOIN pg_namespace n ON n.oid = root.relnamespace
WHERE k.contype = 'f' AND k.conrelid = %s GROUP BY k.oid, n.nspname, root.relname"""
# The values in the detail of a unique or foreign key violation. Translations keep this part as it is.
_KEY_VALUES: Final = re.compile(r"\)=\((.*)\)", re.DOTALL)


class _Index(NamedTuple):
    """A unique or exclusion index that is checked as each row is written."""

    name: str
    positions: tuple[int, ...]  # of the columns that it depends on
    has_distinct_nulls: bool
    query: str  # computes its values from rows, or "" if they are those of `positions`


class _Reference(NamedTuple):
    """Columns that identify a row of `table`: a foreign key's, or those that one refers to."""

    table: str
    label: str  # the names of the columns in `table`, or "" for its primary key
    positions: tuple[int, ...]

    def lock(self, row: Image, mode: LockMode) -> Lock:
        return Lock(self.table, _short(self.label + record(row[position] for position in self.positions)), mode)


@dataclass(frozen=True)
class _Constraints:
    """Positions are those in the text of a row, which includes generated columns."""

    table: Table
    columns: tuple[str, ...]
    key: _Reference
    indexes: tuple[_Index, ...]
    immediate: tuple[_Reference, ...]  # its foreign keys
    deferred: tuple[_Reference, ...]
    referenced: tuple[_Reference, ...]  # except for the primary key


class Row(NamedTuple):
    """An existing row."""

    table: Table
    key: Image

    def condition(self) -> tuple[str, Image]:
        """Return SQL that finds it as raftlog_row, and its parameters."""
        if self.table.hidden_key:
            return f"{self.table.image_text} = %s", (record(self.key),)
        return " AND ".join(f"{name} = %s" for name in self.table.names(self.table.key)), self.key


def _short(item: str) -> str:
    return item if len(item) <= MAX_ITEM else blake2b(item.encode(), digest_size=12).hexdigest()


def _differ(old: Image | None, new: Image | None, positions: Iterable[int]) -> bool:
    return old is None or new is None or any(old[position] != new[position] for position in positions)


def _of_parents(
    parents: Iterable[_Reference], old: Image | None, new: Image, crowded: Container[str]
) -> Iterator[Lock]:
    for parent in parents:
        if _differ(old, new, parent.positions) and all(new[position] is not None for position in parent.positions):
            yield Lock(parent.table, "", LockMode.ROW_SHARE)
            if parent.table not in crowded:
                yield parent.lock(new, KEY_SHARE)


class LockNames:
    """Derives locks for one connection. Its methods may query the database."""

    def __init__(self, cursor: psycopg.Cursor[Any], schema: Schema) -> None:
        self._cursor = cursor
        self._schema = schema
        # The table and the keys that the ORM has just drawn. Nobody else has them, so they need no lock.
        self._drawn: tuple[str, Container[str]] = "", ()
        self.rows: dict[tuple[str, str], Row] = {}  # those that the latest locks name. The caller clears it

    def note_drawn(self, table: str, keys: Iterable[int]) -> None:
        self._drawn = table, set(map(str, keys))

    def of_changes(self, changes: Iterable[Change], crowded: Container[str]) -> Iterator[Lock]:
        """Yield the locks that the changes need at once. In `crowded` tables, only the table is locked."""
        computed: dict[tuple[str, _Index], list[str]] = {}
        for kind, oid, before, after in changes:
            found = self._constraints(oid)
            name = found.table.name
            if kind == "T":
                yield Lock(name, "", LockMode.ACCESS_EXCLUSIVE)
                continue
            yield Lock(name, "", LockMode.ROW_EXCLUSIVE)
            if name in crowded or found.key.table in crowded:
                yield from [Lock(name, "", LockMode.EXCLUSIVE)] if before else ()
                continue
            old, new = fields(before) if before else None, fields(after) if after else None
            if old is not None:
                yield from self._of_old_row(found, old, new)
            changed = [index for index in found.indexes if _differ(old, new, index.positions)]
            for index in filter(attrgetter("query"), changed):
                computed.setdefault((name, index), []).extend(filter(None, (before, after)))
                if len(computed[name, index]) >= BATCH:
                    yield from self._computed(name, index, computed.pop((name, index)))
            yield from self._of_plain_values(found, changed, old, new)
            if new is not None:
                yield from _of_parents(found.immediate, old, new, crowded)
        for (name, index), rows in computed.items():
            yield from self._computed(name, index, rows)

    def of_deferred(self, changes: Iterable[Change], crowded: Container[str]) -> Iterator[Lock]:
        """Yield the locks on the parent rows of deferred foreign keys, which are needed when those are checked."""
        for _, oid, before, after in changes:
            if after and (parents := self._constraints(oid).deferred):
                yield from _of_parents(parents, fields(before) if before else None, fields(after), crowded)

    def of_earlier_checks(
        self, error: psycopg.Error, changes: Callable[[], Iterable[Change]], crowded: Container[str]
    ) -> Iterator[Lock]:
        """Yield the locks of of_deferred() that come before the missing parent that a foreign key violation names."""
        if values := _KEY_VALUES.search(error.diag.message_detail or ""):
            missing = record(values[1].split(", "))
            if any(lock.item.endswith(missing) for lock in self.of_deferred(changes(), ())):
                yield from takewhile(lambda lock: not lock.item.endswith(missing), self.of_deferred(changes(), crowded))

    def _of_old_row(self, found: _Constraints, old: Image, new: Image | None) -> Iterator[Lock]:
        changed = [each for each in found.referenced if _differ(old, new, each.positions)]
        plain = (position for index in found.indexes if not index.query for position in index.positions)
        yield self._of_row(found, old, UPDATE if changed or _differ(old, new, plain) else NO_KEY_UPDATE)
        yield from (each.lock(old, UPDATE) for each in changed)

    def _of_plain_values(
        self, found: _Constraints, indexes: list[_Index], old: Image | None, new: Image | None
    ) -> Iterator[Lock]:
        for index in indexes:
            if not index.query and (old is not None or not self._is_drawn(found, index, new)):
                values = ([row[position] for position in index.positions] for row in (old, new) if row is not None)
                yield from self._of_values(found.table.name, index, values)

    def _of_row(self, found: _Constraints, row: Image, mode: LockMode) -> Lock:
        lock, table = found.key.lock(row, mode), found.table
        self.rows[lock[:2]] = Row(table, tuple(row[found.columns.index(table.columns[at])] for at in table.key))
        return lock

    def _is_drawn(self, found: _Constraints, index: _Index, row: Image | None) -> bool:
        table, keys = self._drawn
        if row is None or table not in (found.table.name, found.key.table):
            return False
        return any(found.columns[at] == found.table.autoincrement and row[at] in keys for at in index.positions)

    def _of_values(self, table: str, index: _Index, values: Iterable[Sequence[str | None]]) -> Iterator[Lock]:
        for each in values:
            if not (index.has_distinct_nulls and None in each):
                yield self._of_value(table, index.name, ", ".join("null" if one is None else one for one in each))

    def _of_value(self, table: str, index: str, values: str) -> Lock:
        return Lock(table, _short(f"{index}={values}"), LockMode.ACCESS_EXCLUSIVE)

    def _computed(self, table: str, index: _Index, rows: list[str]) -> Iterator[Lock]:
        found = self._cursor.execute(index.query.encode(), (rows,)).fetchall()
        return self._of_values(table, index, (fields(text) for (text,) in found))

    def of_duplicate(self, error: psycopg.Error) -> list[Lock]:
        """Return the lock on the value that a unique violation names, which whoever removes that value holds."""
        details = error.diag
        values = _KEY_VALUES.search(details.message_detail or "")
        if not (values and details.schema_name and details.table_name and details.constraint_name):
            return []
        table = self._schema.name(details.schema_name, details.table_name)
        return [self._of_value(table, details.constraint_name, values[1])]

    def of_locked_rows(self, oid: int, condition: str, parameters: Sequence[Any], mode: LockMode) -> dict[str, Lock]:
        """Return the locks on a table's rows that satisfy `condition`, by tuple ID. SQL may follow the condition."""
        found = self._constraints(oid)
        table = found.table
        key = ", ".join(table.names(table.key, "raftlog_row."))
        sql = f"SELECT ctid, raftlog.key_text(ROW({key})) FROM ONLY {table.sql_name} AS raftlog_row WHERE {condition}"
        locks = {}
        for tuple_id, text in self._cursor.execute(sql.encode(), parameters).fetchall():
            values = dict(zip((table.columns[position] for position in table.key), fields(text), strict=True))
            locks[tuple_id] = self._of_row(found, tuple(map(values.get, found.columns)), mode)
        return locks

    # The catalog

    def _constraints(self, oid: int) -> _Constraints:
        return self._schema.cached(lambda _: self._load(oid), ("constraints", oid))

    def _load(self, oid: int) -> _Constraints:
        table = self._schema.table_by_oid(oid)
        ((columns, *root),) = self._cursor.execute(_COLUMNS, (oid,)).fetchall()

        def reference(to: str, names: Iterable[str], own: Iterable[str]) -> _Reference:
            label = "" if self._is_key(to, names) else ",".join(names)
            return _Reference(to, label, tuple(map(columns.index, own)))

        name, key = self._schema.name(*root), sorted(table.columns[position] for position in table.key)
        referenced = {tuple(sorted(each.parent_columns)) for each in table.referring} - {tuple(key)}
        indexes = []
        for index, used, has_distinct_nulls, values, predicate in self._cursor.execute(
            "SELECT * FROM raftlog.unique_indexes(%s)", (oid,)
        ).fetchall():
            query = ""
            if predicate or values != used:
                computed = f"SELECT raftlog.key_text(ROW({', '.join(values) or 'true'})) FROM ".replace("%", "%%")
                where = f" WHERE {predicate or 'true'}".replace("%", "%%")
                query = f"{computed} unnest(%s::text[]::{table.sql_name}[]) AS raftlog_row {where}"
            positions = [columns.index(_unquoted(each)) for each in used]
            indexes.append(_Index(index, tuple(positions), has_distinct_nulls, query))
        parents: dict[bool, list[_Reference]] = {False: [], True: []}
        for is_deferred, *parent, own, names in self._cursor.execute(_PARENTS, (oid,)).fetchall():
            parents[is_deferred].append(reference(self._schema.name(*parent), names, own))
        return _Constraints(
            table,
            tuple(columns),
            _Reference(name, "", tuple(map(columns.index, key))),
            tuple(indexes),
            tuple(parents[False]),
            tuple(parents[True]),
            tuple(reference(name, names, names) for names in sorted(referenced)),
        )

    def _is_key(self, table: str, columns: Iterable[str]) -> bool:
        sql = (
            "SELECT array_agg(a.attname::text) FROM pg_constraint k JOIN pg_attribute a ON a.attrelid = k.conrelid "
            "AND a.attnum = ANY(k.conkey) WHERE k.contype = 'p' AND k.conrelid = to_regclass(%s)"
        )
        ((key,),) = self._cursor.execute(sql, (self._schema.sql_name(table),)).fetchall()
        return set(key or ()) == set(columns)


def _unquoted(name: str) -> str:
    return name[1:-1].replace('""', '"') if name.startswith('"') else name
