"""Reads rows from one database snapshot, for scans and for comparison with a peer (rule: fingerprints).

A reader has its own read-only connection, so it blocks neither the state machine nor the application. Only one thread
may use a reader at a time.

A table name that ends in COMPUTED means the table's rows followed by the values that this host computes from them
(backends/sqlite3/schema/computed.py). This lets two hosts compare those values in the same way as rows.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from raftlog.apply.transactions.column_names import ColumnNameStore
from raftlog.apply.transactions.table_schema import UnsupportedTable
from raftlog.apply.transactions.versions import BaseVersions, TableVersions
from raftlog.apply.transactions.write_set import ColumnNames
from raftlog.operations.divergence.table_reader import COMPUTED


class Bound(NamedTuple):
    """A condition on the key of a row."""

    operator: str  # in SQL, such as "<="
    key: list[Any]


class BaseSnapshot(ABC):
    """Implements Snapshot (operations/divergence/table_reader.py), using the vendor's Schema."""

    def __init__(self, cursor: Any, schema: Any, versions: BaseVersions) -> None:
        self._schema = schema
        self._versions = versions
        self._column_names = ColumnNameStore(cursor, versions.schema_prefix, versions.placeholder)

    @property
    def schema_index(self) -> int:
        return self._versions.positions().last_schema

    def versions(self, table: str) -> TableVersions:
        return self._versions.table(table)

    def columns(self, table: str) -> list[str]:
        return [*self.table_schema(table).columns, *self._computed_for(table)]

    def column_names(self, digest: bytes) -> ColumnNames | None:
        return self._column_names.find(digest)

    def table_schema(self, table: str) -> Any:
        """Return the table's schema, or None if the table does not exist or is not replicated."""
        try:
            return self._schema.table(table.removesuffix(COMPUTED))
        except KeyError, UnsupportedTable:
            return None

    def images(self, table: str, after: list[Any] | None, upto: list[Any] | None, limit: int) -> list[Any]:
        table_schema = self.table_schema(table)
        if table_schema is None:
            return []
        bounds = []
        if after is not None:
            bounds.append(Bound(">", after))
        if upto is not None:
            bounds.append(Bound("<=", upto))
        return list(self._images(table_schema, bounds, limit, list(self._computed_for(table).values())))

    def key_of(self, table: str, image: Sequence[Any]) -> list[Any]:
        return list(self.table_schema(table).key_of(image))

    def image(self, table: str, key: list[Any]) -> list[Any] | None:
        table_schema = self.table_schema(table)
        if table_schema is None:
            return None
        computed = list(self._computed_for(table).values())
        if not computed:
            return self._image(table_schema, key)
        return next(map(list, self._images(table_schema, [Bound("=", key)], 1, computed)), None)

    def unreplicated_tables(self) -> list[str]:
        return []

    def blocks_others(self) -> bool:
        return False

    @abstractmethod
    def last_written(self, table: str, key: list[Any]) -> int:
        """Return an index after which no entry has written this row, or 0 if none ever has."""

    def virtual_table_contents(self) -> Iterator[tuple[str, Iterator[Sequence[Any]], bool]]:
        """Yield each virtual table's name, its contents, and whether it passes its module's integrity check."""
        return iter(())

    def computing_tables(self) -> list[str]:
        return [
            table
            for table in self.tables()
            if (table_schema := self.table_schema(table)) and self._computed(table_schema)
        ]

    def stale_indexes(self, pause: Callable[[], None]) -> dict[str, str]:
        return {}

    def _computed_for(self, table: str) -> dict[str, str]:
        return self._computed(self.table_schema(table)) if table.endswith(COMPUTED) else {}

    @abstractmethod
    def tables(self) -> list[str]:
        """Return the names of the replicated tables."""

    @abstractmethod
    def _computed(self, table_schema: Any) -> dict[str, str]:
        """Return the label and SQL of each value that this host computes from a row."""

    @abstractmethod
    def _images(
        self, table_schema: Any, bounds: Sequence[Bound], limit: int, computed: list[str]
    ) -> Iterable[Sequence[Any]]:
        """Return the first `limit` rows within the bounds in key order, each followed by the `computed` values."""

    @abstractmethod
    def _image(self, table_schema: Any, key: list[Any]) -> list[Any] | None:
        """Return the row with this key, or None."""
