"""Reads and raises the counters that primary keys come from, for `raft restore` (rule: used keys).

A counter is a table's row in sqlite_sequence, or a PostgreSQL sequence. Each engine's `key_counters` module implements
this interface.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from raftlog.apply.administration import engine_module
from raftlog.apply.transactions.write_set import WriteSet

type Counters = dict[str, int]  # a counter's name -> the last key that it has issued


class KeyCounters(ABC):
    """Follows the counters through a backup and the entries after it, without applying them."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection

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
        """Return the write set for the entry after `base` that raises those of these counters that exist."""


def key_counters_of(connection: Any) -> KeyCounters:
    found: KeyCounters = engine_module(connection.vendor, "key_counters").DatabaseKeyCounters(connection)
    return found
