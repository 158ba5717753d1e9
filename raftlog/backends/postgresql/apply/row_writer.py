"""Repeats the steps that insert, update and delete rows, with a few statements for each step (rule: net changes).

This runs in the connection's thread, without a lock.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any, NoReturn

from raftlog.apply.transactions.results import ApplyStatus, Refused
from raftlog.apply.transactions.write_set import Deletes, Inserts, Updates, row_hash, row_hashes
from raftlog.backends.postgresql.apply import row_sql
from raftlog.backends.postgresql.apply.batching_cursor import CHANGES_A_ROW, BatchingCursor
from raftlog.backends.postgresql.apply.table_rows import StoredRow, TableRows
from raftlog.backends.postgresql.catalog.table_schema import PostgreSQLTable
from raftlog.backends.postgresql.sql.row_text import Image, record
from raftlog.utils.redaction import key_without_secrets


def carries_old_rows(table: PostgreSQLTable, step: Updates | Deletes) -> bool:
    """Return whether the step includes its old rows, so that apply need not query them (rule: predicted results)."""
    if len(step.old) != len(step.rows):
        return False
    return all(row[len(table.key)] == row_hash(old) for row, old in zip(step.rows, step.old, strict=True))


class RowWriter:
    """Writes to one table."""

    def __init__(self, cursor: BatchingCursor, rows: TableRows, table: PostgreSQLTable) -> None:
        self._cursor = cursor
        self._rows = rows
        self._table = table
        self._key_width = len(table.key)  # a step's row has the key, the old row's hash and the new values

    def write(self, step: Inserts | Updates | Deletes) -> None:
        """Insert, update or delete the rows of a step.

        Raises Refused, before changing anything, if an old row is missing or has changed.
        """
        if isinstance(step, Inserts):
            self._insert(step.rows)
        elif isinstance(step, Deletes):
            self._delete(step)
        elif self._can_update_in_place(step):
            self._update(step)
        else:
            self._reinsert(step)

    def _can_update_in_place(self, step: Updates) -> bool:
        """Return whether an UPDATE can write the step, so that its rows need not be deleted and inserted again.

        PostgreSQL checks a unique index after each row, so an UPDATE of several rows might fail halfway.
        """
        # Only an INSERT can override such a column's value.
        if not self._table.always_identity.isdisjoint(step.columns):
            return False
        return len(step.rows) == 1 or self._table.unique.isdisjoint(step.columns)

    def _insert(self, images: Sequence[Sequence[Any]]) -> None:
        if len(images) > 1 and self._table.columns:
            self._cursor.defer(row_sql.insert(self._table), row_sql.arrays(images))
            return
        for image in images:
            self._cursor.defer(row_sql.insert_one(self._table), image)

    def _update(self, step: Updates) -> None:
        columns = tuple(step.columns)
        key_width = self._key_width
        if self._is_predicted(step):
            rows = [
                [*row[key_width + 1 :], *row[:key_width], record(old)]
                for row, old in zip(step.rows, step.old, strict=True)
            ]
            if len(rows) == 1:
                self._cursor.defer(row_sql.update_if_unchanged(self._table, columns), rows[0], CHANGES_A_ROW)
            elif rows:
                sql = row_sql.update_all_if_unchanged(self._table, columns)
                self._cursor.defer(sql, [*row_sql.arrays(rows), len(rows)])
            return
        found = self._find(step.rows)
        given = ([stored.address, *row[key_width + 1 :]] for stored, row in zip(found, step.rows, strict=True))
        self._cursor.defer(row_sql.update_by_address(self._table, columns), row_sql.arrays(given))

    def _delete(self, step: Updates | Deletes) -> list[Image]:
        """Delete the old rows of a step, and return their images."""
        if self._is_predicted(step):
            sql = row_sql.delete_if_unchanged(self._table)
            for row, old in zip(step.rows, step.old, strict=True):
                self._cursor.defer(sql, [*row[: self._key_width], record(old)], CHANGES_A_ROW)
            return step.old
        found = self._find(step.rows)
        self._cursor.defer(row_sql.delete_by_address(self._table), [[stored.address for stored in found]])
        return [stored.image for stored in found]

    def _reinsert(self, step: Updates) -> None:
        """Update rows by deleting them all, and then inserting them with their new values."""
        images = [list(image) for image in self._delete(step)]
        for image, row in zip(images, step.rows, strict=True):
            for position, value in zip(step.columns, row[self._key_width + 1 :], strict=True):
                image[position] = value
        self._insert(images)

    def _is_predicted(self, step: Updates | Deletes) -> bool:
        return self._cursor.defers and carries_old_rows(self._table, step)

    def _find(self, rows: list[list[Any]]) -> list[StoredRow]:
        """Return a different stored row for each of `rows`. The hash tells apart those that share a deferrable key."""
        keys = [tuple(row[: self._key_width]) for row in rows]
        found = self._rows.find(self._table, keys)
        by_hash = defaultdict(list)
        for stored, stored_hash in zip(found, row_hashes(each.image for each in found), strict=True):
            by_hash[stored_hash].append(stored)
        matches = []
        for key, row in zip(keys, rows, strict=True):
            with_same_hash = by_hash.get(row[self._key_width])
            if not with_same_hash:
                self._refuse(key, exists=any(self._table.key_of(stored.image) == key for stored in found))
            matches.append(with_same_hash.pop())
        return matches

    def _refuse(self, key: tuple[Any, ...], *, exists: bool) -> NoReturn:
        name = self._table.name
        problem = "differs from what the transaction saw" if exists else "no longer exists"
        raise Refused(ApplyStatus.CONFLICT, f"row {key_without_secrets(key)} of table {name} {problem}", (name, key))
