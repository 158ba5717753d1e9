"""SQLite's versions: those of tables (apply/transactions/versions.py) and of rows, which certification compares.

Each row has a version under its ID (apply/transactions/row_ids.py), and so has each value by which rows are looked up
(table_schema.Lookup). Their checkpoint is the table raftlog_rows.

Old row versions are pruned, table by table, after the table's `all_rows` version has been raised to cover them. A
transaction therefore conflicts needlessly only if, while it runs, others write a whole generation of that table's rows.
"""

from collections.abc import Mapping, Sequence
from itertools import batched
from typing import Any, Final

from raftlog.apply.transactions.row_ids import Key, ids_in_portions, ids_of, offset
from raftlog.apply.transactions.table_schema import MANY_VALUES, TableSchema, values_at
from raftlog.apply.transactions.versions import NO_VERSIONS, BaseVersions, Recent, TableVersions

# If a write set has more rows of one table than this, it updates the version of the whole table instead. If it has more
# lookup values, MANY_VALUES stands for all of them.
MAX_VERSIONED_ROWS: Final = 4_096
# The checkpoint keeps the current and the previous generation of each table's row versions. A generation has this many.
GENERATION: Final = 65_536
_CHUNK: Final = 500  # IDs in one query, which is well below SQLite's limit on parameters

_TABLE_VERSIONS: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_tables (name text PRIMARY KEY, changed bigint NOT NULL, "
    "schema_changed bigint NOT NULL, fingerprint blob NOT NULL, unhashed bigint NOT NULL, all_rows bigint NOT NULL, "
    "key_term bigint NOT NULL, other_keys bigint NOT NULL, stored bigint NOT NULL, generation bigint NOT NULL, "
    "generation_rows bigint NOT NULL) WITHOUT ROWID"
)
_ROW_VERSIONS: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_rows (name text NOT NULL, id bigint NOT NULL, changed bigint NOT NULL, "
    "PRIMARY KEY (name, id)) WITHOUT ROWID"
)
_TABLES_CHANGED_SINCE: Final = (
    "SELECT name FROM {}raftlog_tables WHERE changed > ? OR schema_changed > ? OR all_rows > ? OR stored > ?"
)


class Versions(BaseVersions):
    """The versions in the main database of one connection."""

    vendor = "sqlite"
    placeholder = "?"
    schema_prefix = "main."
    checkpoint_tables = (_TABLE_VERSIONS, _ROW_VERSIONS)

    def forget(self) -> None:
        super().forget()
        self._pruned: dict[str, int] = {}  # table -> the entry up to which close() deletes its row versions

    # Queries

    def may_have_changed(self, names: set[str], base: int) -> set[str]:
        """Return those of the tables that may have a version above `base`. A request reads many that have none."""
        recent = self.positions()
        changed = {*recent.tables, *recent.rows, *self._due.tables}
        if not names <= changed:
            rows = self._rows(_TABLES_CHANGED_SINCE, base, base, base, base)
            changed.update(name for (name,) in rows)
        return names & changed

    def newest_row(self, name: str, keys: list[Key], base: int = 0) -> int:
        """Return the last entry after `base` that may have written any of these rows, or `base` if there is none."""
        table_versions = self.table(name)
        newest = max(base, table_versions.all_rows, table_versions.schema_changed)
        # A row's version is among the recent ones, among those that are due to move to the checkpoint, or stored there.
        in_memory = [rows for rows in (self.positions().rows.get(name), self._due.rows.get(name)) if rows]
        checkpoint_has_newer = table_versions.stored > newest
        if not in_memory and not checkpoint_has_newer:
            return newest
        for ids in ids_in_portions(keys):
            for row_versions in in_memory:
                for row_id in row_versions.keys() & ids:
                    newest = max(newest, row_versions[row_id])
            if ids and checkpoint_has_newer:
                newest = max(newest, self._stored_row(name, sorted(ids)))
        return newest

    # Changes

    def set_rows(self, name: str, ids: set[int], index: int) -> None:
        """Record that entry `index` wrote or locked these rows, unless the table's `all_rows` already says so."""
        recent = self.open()
        if ids and recent.tables.get(name, NO_VERSIONS).all_rows != index:
            recent.rows[name] = recent.rows.get(name, {}) | dict.fromkeys(sorted(ids), index)

    def set_all_rows(self, name: str, index: int) -> None:
        """Record that entry `index` may have written any row of the table."""
        self.open().tables[name] = self.table(name)._replace(all_rows=index)

    def leave_unhashed(self, name: str, index: int) -> None:
        super().leave_unhashed(name, index)
        self.set_all_rows(name, index)

    def _move_to_checkpoint(self, recent: Recent, index: int) -> None:
        """Queue the recent versions of tables and rows to be written to the checkpoint.

        Also start a new generation of row versions for each table whose current one is full.
        """
        for name in recent.tables.keys() | recent.rows.keys():
            row_versions = recent.rows.get(name, {})
            table_versions = self.table(name)
            table_versions = table_versions._replace(
                stored=max([table_versions.stored, *row_versions.values()]),
                generation_rows=table_versions.generation_rows + len(row_versions),
            )
            # A schema change resets the generation, and outdates all row versions.
            if table_versions.generation_rows > GENERATION or not table_versions.generation:
                table_versions = self._start_generation(name, table_versions, index)
            self._due.tables[name] = table_versions
            self._due.rows.setdefault(name, {}).update(row_versions)

    def _start_generation(self, name: str, table_versions: TableVersions, index: int) -> TableVersions:
        """Have the previous generation of row versions pruned, and raise `all_rows` to cover them."""
        floor = max(table_versions.all_rows, table_versions.generation)
        self._pruned[name] = floor
        return table_versions._replace(all_rows=floor, generation=index, generation_rows=0)

    # Statements

    def _stored_row(self, name: str, ids: Sequence[int]) -> int:
        """Return the highest version that the checkpoint has for any of these rows, or 0."""
        return max(self._newest(name, batch) for batch in batched(ids, _CHUNK))

    def _newest(self, name: str, ids: Sequence[int]) -> int:
        placeholders = ",".join("?" * len(ids))
        sql = f"SELECT max(changed) FROM {{}}raftlog_rows WHERE name = ? AND id IN ({placeholders})"
        [(newest,)] = self._rows(sql, name, *ids)
        return newest or 0

    def _store_checkpoint(self) -> None:
        super()._store_checkpoint()
        rows: list[tuple[str, int, int]] = []
        for name, row_versions in self._due.rows.items():
            rows += [(name, row_id, version) for row_id, version in row_versions.items()]
        self._store("raftlog_rows", sorted(rows))
        for name, floor in self._pruned.items():
            self._cursor.execute("DELETE FROM main.raftlog_rows WHERE name = ? AND changed <= ?", (name, floor))

    def _store_tables(self, tables: Mapping[str, TableVersions]) -> None:
        self._store("raftlog_tables", [(name, *versions) for name, versions in tables.items()])

    def _store(self, table: str, rows: Sequence[tuple[Any, ...]]) -> None:
        if rows:
            placeholders = ",".join("?" * len(rows[0]))
            self._cursor.executemany(f"REPLACE INTO main.{table} VALUES ({placeholders})", rows)


class WrittenValues:
    """Collects the IDs of the values that an entry has written to indexed columns (table_schema.Lookup)."""

    def __init__(self) -> None:
        self.ids: dict[str, set[int]] = {}  # by table
        self._many: set[str] = set()  # tables with too many values

    def add(self, table_schema: TableSchema, images: Sequence[Sequence[Any]]) -> None:
        """Add old and new row images. The entry changes the result of a query for any of their values."""
        name = table_schema.name
        if not table_schema.lookups or name in self._many:
            return
        ids = self.ids.setdefault(name, set())
        for lookup in table_schema.lookups:
            # An equality never matches NULL.
            distinct = [values for values in set(values_at(lookup.positions, images)) if None not in values]
            if len(distinct) <= MAX_VERSIONED_ROWS:
                for values in distinct:
                    if len(values) == 1 and type(values[0]) is int:
                        ids.add(offset(lookup.first_id, values[0]))
                    else:
                        ids |= ids_of([lookup.prefix + values])
            if max(len(ids), len(distinct)) > MAX_VERSIONED_ROWS:
                self._many.add(name)
                self.ids[name] = ids_of([MANY_VALUES])
                return
