"""Reads and raises the counters that primary keys come from, for `raft restore` (rule: used keys).

A counter is a table's row in sqlite_sequence, or a PostgreSQL sequence. Each engine's `key_counters` module implements
this interface.

A restore keeps the used keys in the definition of a view. Unlike the rows of a table, that is replicated by a single
statement, which every release can apply. A second view names the new tables whose counters `migrate` has yet to raise.
"""

import re
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qsl, urlencode

from raftlog.apply.administration import engine_module
from raftlog.apply.transactions.write_set import WriteSet

type Counters = dict[str, int]  # a counter's name -> the last key that it has issued

USED_KEYS_VIEW: Final = "raftlog_usedkeys"
_VIEW_QUERY: Final = re.compile(r"SELECT '([^']*)'(?:::text)? AS used_keys\b")
NEW_TABLES_VIEW: Final = "raftlog_newtables"
_NEW_TABLES_QUERY: Final = re.compile(r"SELECT '([^']*)'(?:::text)? AS new_tables\b")


class Counter(NamedTuple):
    """A counter that exists in a database."""

    name: str
    table: str  # as in KeyCounters.tables()
    identity: int = 0  # tells it from a dropped one of the same name, if one statement can replace a counter


def view_query(counters: Counters) -> str:
    """Return the query of USED_KEYS_VIEW."""
    return f"SELECT '{urlencode(counters)}' AS used_keys"


def counters_in(definitions: Iterable[str]) -> Counters:
    """Return the counters in those of these statements that have a view_query()."""
    found = filter(None, map(_VIEW_QUERY.search, definitions))
    return {name: int(key) for match in found for name, key in parse_qsl(match[1])}


def new_tables_query(tables: set[str]) -> str:
    """Return the query of NEW_TABLES_VIEW."""
    return f"SELECT '{urlencode({'table': sorted(tables)}, doseq=True)}' AS new_tables"


def new_tables_in(definitions: Iterable[str]) -> set[str]:
    """Return the tables in those of these statements that have a new_tables_query()."""
    found = filter(None, map(_NEW_TABLES_QUERY.search, definitions))
    return {table for match in found for _, table in parse_qsl(match[1])}


class KeyCounters(ABC):
    """Follows the counters through a backup and the entries after it, without applying them."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self.kept: Counters = {}  # by earlier restores, in everything that has been read or followed
        self.renamed: set[str] = set()  # counters that may have continued under another name

    def _keep(self, definitions: Iterable[str]) -> None:
        for name, key in counters_in(definitions).items():
            self.kept[name] = max(self.kept.get(name, 0), key)

    @abstractmethod
    def read_database(self) -> Counters:
        """Return the counters of this host's database. Raises Django's database errors."""

    @abstractmethod
    def read_backup(self, path: Path, size: int) -> Counters:
        """Return the counters of the database in the first `size` bytes of a file. Raises SnapshotError, OSError."""

    @abstractmethod
    def follow(self, write_set: WriteSet) -> Iterator[tuple[str, int]]:
        """Yield each counter that the next entry creates or moves, with its new value.

        The entry's result is unknown, so a value may be too high.
        """

    @abstractmethod
    def raising(self, counters: Counters, base: int) -> WriteSet:
        """Return the write set for the entry after `base` that keeps these counters, and raises those that exist."""

    @abstractmethod
    def view_name(self, cursor: Any, view: str) -> str:
        """Return the qualified name of one of the two views, whether or not it exists."""

    @abstractmethod
    def view_definitions(self, cursor: Any, view: str) -> list[str]:
        """Return the definition of one of the two views, or nothing if it does not exist."""

    @abstractmethod
    def tables(self, cursor: Any) -> set[str]:
        """Return the tables of the cursor's database. A sequence that belongs to no table counts as one."""

    @abstractmethod
    def existing(self, cursor: Any) -> set[Counter]:
        """Return the counters of the cursor's database."""

    @abstractmethod
    def continue_after(self, counter: Counter, key: int) -> None:
        """Make an existing counter issue only higher keys, through the connection, so that this is replicated."""


def key_counters_of(connection: Any) -> KeyCounters:
    found: KeyCounters = engine_module(connection.vendor, "key_counters").DatabaseKeyCounters(connection)
    return found
