"""The interface through which tables are read for a comparison. Each backend implements it.

A table's checksum and rows are read in one snapshot, so a scan is exact although the node continues to apply entries.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import Any, Final, Protocol

from raftlog.apply.transactions.table_schema import TableSchema
from raftlog.apply.transactions.versions import TableVersions
from raftlog.apply.transactions.write_set import ColumnNames
from raftlog.exceptions import RaftlogError

# Table name suffix that selects its rows along with the values each host computes.
COMPUTED: Final = " (computed)"


class TableRewritten(RaftlogError):
    """PostgreSQL: a snapshot can no longer read the rows of a table. A new snapshot can."""


class Snapshot(Protocol):
    """A consistent view of the database. images() and image() raise TableRewritten."""

    @property
    def applied_index(self) -> int:
        """The last entry applied in this view. Raises a driver error if the database was never replicated."""

    @property
    def schema_index(self) -> int:
        """The last entry in this view that has changed the schema."""

    def stored_fingerprints(self) -> dict[str, bytes]:
        """Return the sum of each table's row hashes, as the apply thread maintains it.

        An unhashed table's is partial.
        """

    def versions(self, table: str) -> TableVersions: ...

    def tables(self) -> list[str]:
        """Return the names of the replicated tables."""

    def unreplicated_tables(self) -> list[str]:
        """Return the tables that another program has created on this server. Only PostgreSQL has any."""

    def columns(self, table: str) -> list[str]:
        """Return the names of the columns in the table's row images."""

    def column_names(self, digest: bytes) -> ColumnNames | None:
        """Return the columns of a present or earlier table schema, or None if the digest is unknown."""

    def table_schema(self, table: str) -> TableSchema | None: ...

    def images(self, table: str, after: list[Any] | None, upto: list[Any] | None, limit: int) -> list[Sequence[Any]]:
        """Return the stored columns of the first `limit` rows with keys in the range (after, upto], in key order."""

    def key_of(self, table: str, image: Sequence[Any]) -> list[Any]: ...

    def image(self, table: str, key: list[Any]) -> list[Any] | None: ...

    def virtual_table_contents(self) -> Iterator[tuple[str, Iterator[Sequence[Any]], bool]]:
        """Yield each table that hosts maintain locally, its contents, and whether the table is intact."""

    def computing_tables(self) -> list[str]:
        """Return the tables with values that each host computes for itself. Append COMPUTED to a name to read those."""

    def stale_indexes(self, pause: Callable[[], None]) -> dict[str, str]:
        """Return, by table, how an index differs from what this host computes now, for example after an upgrade."""

    def blocks_others(self) -> bool:
        """Return whether a schema change is waiting for this view to end."""

    def last_written(self, table: str, key: list[Any]) -> int:
        """Return an index after which no entry has written this row, or 0 if none ever has."""


class TableReader(Protocol):
    """A dedicated read connection, as opened by BackendPort.table_reader()."""

    def snapshot(self) -> AbstractContextManager[Snapshot]: ...

    def has_interrupted_commit(self) -> bool:
        """Return whether the node has crashed during the commit of an entry, and has yet to apply that entry.

        Until it has, snapshot() is impossible (rule: commit).
        """

    def close(self) -> None: ...
