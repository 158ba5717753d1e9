"""Checks an entry's foreign keys, because PostgreSQL's own triggers don't fire while it is applied."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from raftlog.backends.postgresql.pipeline import IS_FALSE, Pipeline
from raftlog.backends.postgresql.table_schema import Schema, Table
from raftlog.state_machine.transactions.certify import ForeignKeyCheck
from raftlog.state_machine.transactions.table_schema import ForeignKey, quoted

MAX_DEFERRED: Final = 32  # values of one key. For more, one query with its round trip costs less than one for each


class References(ForeignKeyCheck):
    """Belongs to one entry, and to its thread."""

    _cursor: Pipeline
    _schema: Schema

    def dangling(self) -> str:
        if self._cursor.defers:
            for key, child, found in self._by_key():
                if len(found) <= MAX_DEFERRED:
                    sql = _dangles(self._schema, key, [f"%s::{kind}" for kind in _types(child, key)])
                    for values in found:
                        self._cursor.defer(sql, values * 2, IS_FALSE)
                        del self._suspects[key, values]
        return super().dangling()

    def _find_dangling(self) -> Iterator[tuple[ForeignKey, tuple[Any, ...]]]:
        for key, child, found in self._by_key():
            arrays = ", ".join(f"%s::text[]::{kind}[]" for kind in _types(child, key))
            names = [f"k{number}" for number in range(len(key.columns))]
            sql = (
                f"SELECT number FROM unnest({arrays}) WITH ORDINALITY AS given ({', '.join(names)}, number) "
                f"WHERE {_dangles(self._schema, key, [f'given.{name}' for name in names])} ORDER BY number"
            )
            columns = [list(column) for column in zip(*found, strict=True)]
            yield from ((key, found[number - 1]) for (number,) in self._cursor.execute(sql, columns).fetchall())

    def _by_key(self) -> list[tuple[ForeignKey, Table, list[tuple[Any, ...]]]]:
        by_key: dict[ForeignKey, list[tuple[Any, ...]]] = {}
        for key, values in self._suspects:
            by_key.setdefault(key, []).append(values)
        # The entry may have dropped a table.
        return [(key, child, found) for key, found in by_key.items() if (child := self._schema.find(key.table))]


def _types(child: Table, key: ForeignKey) -> list[str]:
    return [child.types[child.positions[column]] for column in key.columns]


def _dangles(schema: Schema, key: ForeignKey, values: Sequence[str]) -> str:
    """Return the condition that a row refers to these values, and that no row has them."""
    is_parent = " AND ".join(f"p.{quoted(name)} = {at}" for name, at in zip(key.parent_columns, values, strict=True))
    is_child = " AND ".join(f"c.{quoted(name)} = {at}" for name, at in zip(key.columns, values, strict=True))
    return (
        f"NOT EXISTS (SELECT FROM {schema.sql_name(key.parent)} p WHERE {is_parent}) "
        f"AND EXISTS (SELECT FROM ONLY {schema.sql_name(key.table)} c WHERE {is_child})"
    )
