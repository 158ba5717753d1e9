"""All that a database holds, comparable with another's."""

import sqlite3
from collections.abc import Callable
from typing import Any

from django.db.backends.sqlite3._functions import register

from raftlog.backends.sqlite3.inspection.virtual_contents import read_virtual_table
from raftlog.backends.sqlite3.schema.virtual_tables import NO_VIRTUAL_TABLES, read_virtual_tables

# The tables of the change feed, which differ from node to node.
NODE_LOCAL = ("raftlog_change", "raftlog_changefeed")


class SqliteContents:
    """The schema and the rows of all tables except NODE_LOCAL. SQLite's and raftlog's own tables count, too.

    `read` runs a statement and returns all rows.
    """

    def __init__(self, read: Callable[[str], list[tuple[Any, ...]]]) -> None:
        self._read = read
        self._schema: list[tuple[Any, ...]] = []
        self._selects: dict[str, str] = {}
        self._virtual_tables = NO_VIRTUAL_TABLES

    def __call__(self) -> dict[str, list[tuple[Any, ...]]]:
        schema = self._read("SELECT type, name, sql FROM main.sqlite_master ORDER BY 1, 2")
        if schema != self._schema:
            self._schema = schema
            self._virtual_tables = read_virtual_tables(self._read)
            tables = [name for kind, name, _ in schema if kind == "table" and name not in NODE_LOCAL]
            self._selects = {name: self._select(name) for name in tables if name not in self._virtual_tables}
        found = {name: sorted(self._read(sql)) for name, sql in self._selects.items()}
        for name in self._virtual_tables.modules:
            found[name] = sorted(read_virtual_table(self._read, self._virtual_tables, name), key=repr)
        return {"": schema} | found

    def _select(self, table: str) -> str:
        columns = [row[1] for row in self._read(f'PRAGMA main.table_xinfo("{table}")')]
        quoted = ", ".join(f'quote("{column}")' for column in columns)
        return f'SELECT {quoted} FROM main."{table}"'


class SqliteFile:
    """A node's database file, looked at from outside."""

    def __init__(self, path: object) -> None:
        self._connection = sqlite3.connect(f"file:{path}?mode=ro", uri=True, isolation_level=None)
        register(self._connection)
        self.contents = SqliteContents(self._read)

    def applied_index(self) -> int:
        index: int = self._read("SELECT applied_index FROM main.raftlog_appliedindex")[0][0]
        return index

    def close(self) -> None:
        self._connection.close()

    def _read(self, sql: str) -> list[tuple[Any, ...]]:
        return self._connection.execute(sql).fetchall()


def different(mine: dict[str, Any], theirs: dict[str, Any]) -> list[str]:
    """The names of the tables in which two databases differ. "" stands for the schema."""
    return sorted(name for name in mine.keys() | theirs.keys() if mine.get(name) != theirs.get(name))
