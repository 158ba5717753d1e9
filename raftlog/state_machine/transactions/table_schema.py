"""The shape of a table, as capture and certification need it: columns, key, unique columns, foreign keys.

It is read from SQLite's pragmas, inside any open transaction, and cached until `PRAGMA schema_version` changes. A
Schema belongs to one connection, and to its thread.

The *image* of a row is the list of its stored columns in declared order, without generated columns. A table without a
primary key is addressed by its rowid, which then stands first in the image.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, Protocol

# raftlog's own tables, which each node makes for itself. Tables of its batteries (raftlog_locks_…) are replicated.
NODE_LOCAL_TABLES: Final = ("raftlog_change", "raftlog_changefeed")  # their content differs between nodes
OWN_TABLES: Final = (
    "raftlog_appliedindex",
    "raftlog_clientsession",
    "raftlog_sessionresult",
    "raftlog_tables",
    "raftlog_slots",
    "raftlog_counters",
    *NODE_LOCAL_TABLES,
)
OWN_TABLES_SQL: Final = ", ".join(f"'{name}'" for name in OWN_TABLES)
# The names of raftlog's own triggers begin with it.
OWN_TRIGGER_PREFIX: Final = "raftlog_"


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def is_replicated(table: str) -> bool:
    """Whether the rows of this table travel in write sets. Those of SQLite's and raftlog's own tables do not."""
    return table not in OWN_TABLES and not table.startswith("sqlite_")


class UnsupportedTable(Exception):
    """A table that cannot be replicated; the message says why and what to do."""


@dataclass(frozen=True, slots=True)
class ForeignKey:
    """`table`(columns) refers to `parent`(parent_columns). Names as SQLite spells them."""

    table: str
    columns: tuple[str, ...]
    parent: str
    parent_columns: tuple[str, ...]
    # Deferred and without an action, as Django makes them. SQLite only checks such a key at the commit.
    is_plain: bool


# A key that no row has. It stands for all values of all lookups: an entry that changed many rows marks it alone.
MANY_VALUES: Final[tuple[Any, ...]] = ()


class Lookup(NamedTuple):
    """A column that begins an index: rows are found by `column = value`, and certified by the pair (column, value).

    Each write marks the pairs of the old and of the new row. So a search without a result is certified too.
    `type`: for values of this type, equal values are the same value. A search by another type reads the whole table.
    """

    column: str
    position: int
    type: type
    first_bucket: int  # of its integers


@dataclass(frozen=True, slots=True, eq=False)
class TableSchema:
    """One table. A position is an index into `columns`, which is the order of an image."""

    name: str
    columns: tuple[str, ...]
    key: tuple[int, ...]
    # The key is the rowid of a table without a primary key.
    hidden_key: bool
    # Columns of the key, of unique indexes, and all columns where an index is partial or on an expression.
    unique: frozenset[int]
    foreign_keys: tuple[ForeignKey, ...]
    # Name of the automatic key's column ("" without AUTOINCREMENT).
    autoincrement: str
    # As Lookup.type, for the column of the key. None: the key has more columns, or another type.
    lookup_type: type | None
    # A digest of names, declared types and key. Two nodes with one digest understand an image alike.
    digest: bytes
    positions: dict[str, int] = field(repr=False)
    # Without the column of a key that has one column, since its rows are certified by key.
    lookups: tuple[Lookup, ...]
    # Columns that a trigger of a derived table names in UPDATE OF (virtual_tables.py). None: the table has no such triggers.
    watched: frozenset[int] | None = field(default=None, kw_only=True)
    resolves: bool = field(default=False, kw_only=True)  # a constraint drops rows where others would raise an error

    def key_of(self, image: Sequence[object]) -> tuple[object, ...]:
        key = self.key
        return (image[key[0]],) if len(key) == 1 else tuple(image[position] for position in key)


class BaseSchema(Protocol):
    """The tables of a database, as one connection sees them. Each vendor has a Schema class that provides this."""

    def table(self, name: str) -> TableSchema:
        """Raises KeyError if the table does not exist."""

    def table_names(self) -> list[str]:
        """Return the replicated tables, sorted."""

    def referring_to(self, parent: str) -> list[ForeignKey]:
        """Return the foreign keys that refer to `parent`."""

    def forget(self) -> None:
        """Clear the cache, because the schema may have changed."""
