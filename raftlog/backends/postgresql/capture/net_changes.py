"""Builds the steps of a PostgreSQL write set from the net effect of the transaction's row changes (rule: net changes).

No trigger fires where rows are repeated, so only the state before each statement and at the end matters. A row is
followed through its changes by the row's whole image, because a table may have no key, and two rows may briefly share a
deferrable one. Rows with equal images are interchangeable.

Only the committing thread uses a builder.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from itertools import compress, count, zip_longest
from operator import length_hint, ne
from typing import Any, Final

from raftlog.apply.transactions.fingerprint import total_of
from raftlog.apply.transactions.step_builder import StepBuilder
from raftlog.apply.transactions.table_schema import TableSchema, values_at
from raftlog.apply.transactions.write_set import (
    Deletes,
    EndOfCall,
    Images,
    Inserts,
    RowChanges,
    SearchPath,
    Step,
    Updates,
    row_hashes,
)
from raftlog.backends.postgresql.sql.row_text import Image

OLD_ROW_BYTES: Final = 32 << 10  # of old images in one entry. Beyond this, reading them costs less than sending them


class _NetChanges:
    """The changes of one table since its last steps, all made under one search path."""

    def __init__(self, search_path: str) -> None:
        self.search_path = search_path
        self.deleted: list[Image] = []
        # The current image -> the original image of each row that has that image, or None for a new row.
        self._written: dict[Image, list[Image | None]] = {}

    def change(self, old: Image | None, new: Image | None) -> None:
        """Add a row change. `old` is None for an INSERT, and `new` is None for a DELETE."""
        original = old
        if old is not None and (originals := self._written.get(old)):
            original = originals.pop()
            if not originals:
                del self._written[old]
        if new is not None:
            self._written.setdefault(new, []).append(original)
        elif original is not None:
            self.deleted.append(original)

    def written(self) -> Iterator[tuple[Image | None, Image]]:
        """Yield the original and the current image of each row that is new or different."""
        for image, originals in self._written.items():
            for original in originals:
                if original != image:
                    yield original, image


class NetStepBuilder(StepBuilder):
    """Gives each table a few large steps, however its changes were interleaved. Apply begins under `search_path`."""

    def __init__(self, table_schemas: Mapping[int, TableSchema], search_path: str) -> None:
        super().__init__(table_schemas)
        self._pending: dict[int, _NetChanges] = {}  # by capture's number of the table
        self._path_of_rows = search_path  # under which the next captured row was written
        self._path_of_steps: str | None = search_path  # in effect after the steps so far, or None if unknown
        self._old_row_bytes = 0
        # By table: how much the steps change the table's fingerprint. It is complete after all_steps().
        self.differences: dict[str, int] = defaultdict(int)

    def all_steps(self) -> list[Step]:
        self._flush()
        return super().all_steps()

    def _end_part(self) -> None:
        self._flush()
        super()._end_part()

    def _add_step(self, step: Any) -> None:
        if isinstance(step, SearchPath):
            self._path_of_rows = step.schemas
            return
        self._flush()
        super()._add_step(step)
        if not isinstance(step, EndOfCall):
            self._path_of_steps = None  # a statement is applied under its own search path

    def _add_rows(self, changes: RowChanges) -> None:
        number = changes.table
        if number in self._pending and self._pending[number].search_path != self._path_of_rows:
            self._flush_table(number)
        if number not in self._pending:
            self._pending[number] = _NetChanges(self._path_of_rows)
        pending = self._pending[number]
        for old, new in zip_longest(changes.old, changes.new):
            pending.change(old, new)

    def _flush(self) -> None:
        for number in list(self._pending):
            self._flush_table(number)

    def _flush_table(self, number: int) -> None:
        """Turn the pending changes of one table into steps.

        Deletes come first and inserts last, so that each unique value is free before it is taken.
        """
        changes = self._pending.pop(number)
        table_schema = self._table_schemas[number]
        table = self.table(number)
        deleted = changes.deleted
        updated = []
        inserted = []
        for old, new in changes.written():
            if old is None:
                inserted.append(new)
            elif table_schema.hidden_key:
                # Without a primary key, an update becomes a delete and an insert, so that apply finds all old rows in
                # one pass over the table.
                deleted.append(old)
                inserted.append(new)
            else:
                updated.append((old, new))
        if changes.search_path != self._path_of_steps:
            self._path_of_steps = changes.search_path
            self.steps.append(SearchPath(changes.search_path))

        self.differences[table_schema.name] += total_of(inserted + [new for _, new in updated])
        if deleted:
            rows = self._replace_rows(table_schema, deleted, [()] * len(deleted))
            self.steps.append(Deletes(table, rows, self._old_images_to_send(table_schema, deleted)))
        for columns, pairs in _by_columns(table_schema, updated).items():
            old_images = [old for old, _ in pairs]
            rows = self._replace_rows(table_schema, old_images, values_at(columns, [new for _, new in pairs]))
            self.steps.append(Updates(table, list(columns), rows, self._old_images_to_send(table_schema, old_images)))
        if inserted:
            self.steps.append(Inserts(table, list(map(list, inserted))))

    def _replace_rows(self, table_schema: TableSchema, old_images: Images, new_values: Images) -> list[list[Any]]:
        """Subtract old rows from their table's fingerprint, and return the key, the hash and the new values of each."""
        hashes = list(row_hashes(old_images))
        self.differences[table_schema.name] -= sum(map(int.from_bytes, hashes))
        rows = zip(table_schema.keys_of(old_images), hashes, new_values, strict=True)
        return [[*key, old_hash, *values] for key, old_hash, values in rows]

    def _old_images_to_send(self, table_schema: TableSchema, old_images: list[Image]) -> list[Image]:
        """Return the old images of a step, or [] if apply should read them (rule: predicted results)."""
        if table_schema.hidden_key or self._old_row_bytes > OLD_ROW_BYTES:
            return []
        self._old_row_bytes += sum(map(_approximate_size, old_images))
        return old_images if self._old_row_bytes <= OLD_ROW_BYTES else []


def _approximate_size(image: Image) -> int:
    """Return the length of the values, plus one for each. length_hint() is 0 for a NULL, where len() would fail."""
    return sum(map(length_hint, image)) + len(image)


def _by_columns(
    table_schema: TableSchema, updated: list[tuple[Image, Image]]
) -> dict[tuple[int, ...], list[tuple[Image, Image]]]:
    """Group updates by the columns to set. All that change a unique column form one group, as they may swap values."""
    groups = defaultdict(list)
    unique_columns: set[int] = set()
    unique_updates = []
    for old, new in updated:
        changed = tuple(compress(count(), map(ne, old, new)))
        if table_schema.unique.isdisjoint(changed):
            groups[changed].append((old, new))
        else:
            unique_columns.update(changed)
            unique_updates.append((old, new))
    if unique_updates:
        groups[tuple(sorted(unique_columns))] = unique_updates
    return groups
