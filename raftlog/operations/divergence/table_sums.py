"""Sums the hashes of a table's rows, and compares the sum with the table's checksum (rule: fingerprints).

Rows are hashed identically on all databases. A scan runs on the caller's thread and takes no lock.
"""

import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final

from raftlog.apply.transactions.fingerprint import EMPTY, Remainder, as_sum, total_of
from raftlog.operations.divergence.table_reader import Snapshot, TableReader, TableRewritten
from raftlog.utils import clock

CHUNK: Final = 2_048  # rows that are hashed and compared at a time
# A table's sum is computed from fewer rows at a time if they are large, as estimated from a sample of the last chunk.
CHUNK_BYTES: Final = 8 << 20
FIRST_CHUNK: Final = 8  # rows


class ScanEnded(Exception):
    """A scan was interrupted because the node is stopping or the time limit has passed."""


class GivesWay(Exception):
    """A table's scan has to start over, because a schema change is waiting for the scan."""


def pausing(ended: threading.Event, rest: float, max_rest: float) -> Callable[[], None]:
    """Return a function that sleeps `rest` times as long as the work since its last call, or raises ScanEnded."""
    began = clock.monotonic()

    def pause() -> None:
        nonlocal began
        if ended.wait(min(max_rest, (clock.monotonic() - began) * rest)):
            raise ScanEnded
        began = clock.monotonic()

    return pause


def sum_rows(
    open_snapshot: Callable[[], AbstractContextManager[Snapshot]],
    table: str,
    after: list[Any] | None = None,
    upto: list[Any] | None = None,
    on_chunk: Callable[[int], None] = lambda count: None,
) -> tuple[int, bytes]:
    """Return the number of rows between two keys, and the sum of their hashes.

    `on_chunk` is called with the number of rows in each chunk. The callback may sleep, or raise to end the scan.
    """
    total = count = 0
    limit = min(FIRST_CHUNK, CHUNK)
    while True:
        with open_snapshot() as snapshot:
            if images := snapshot.images(table, after, upto, limit):
                after = snapshot.key_of(table, images[-1])
        total += total_of(images)
        count += len(images)
        on_chunk(len(images))
        if len(images) < limit:
            return count, as_sum(total)
        sample = images[:: len(images) // FIRST_CHUNK or 1]
        size = sum(len(value) for image in sample for value in image if isinstance(value, str | bytes))
        limit = max(1, min(CHUNK, CHUNK_BYTES * len(sample) // (size or 1)))


def remainder_of(snapshot: Snapshot, table: str, pause: Callable[[], None]) -> Remainder:
    """Return the sum of a table's rows minus its checksum. `pause` is called after each chunk. Raises GivesWay."""

    def on_chunk(count: int) -> None:
        pause()
        if count and snapshot.blocks_others():
            raise GivesWay

    _, total = sum_rows(lambda: nullcontext(snapshot), table, on_chunk=on_chunk)
    return snapshot.versions(table).remainder(total)


def remainders(
    reader: TableReader, pause: Callable[[], None], tables: Collection[str] = (), *, with_unreplicated: bool = True
) -> Iterator[tuple[str, int, Remainder]]:
    """Yield (table, applied index, remainder) for each of `tables`, or for all."""
    if not tables:
        with reader.snapshot() as snapshot:
            kept = snapshot.stored_fingerprints()
            unreplicated = snapshot.unreplicated_tables() if with_unreplicated else []
            tables = sorted({*snapshot.tables(), *kept, *unreplicated}) if kept else []
    for name in tables:
        while True:
            try:
                with reader.snapshot() as snapshot:
                    index, found = snapshot.applied_index, remainder_of(snapshot, name, pause)
            except GivesWay, TableRewritten:
                continue
            if found.sum == EMPTY:
                break
            with reader.snapshot() as snapshot:  # on PostgreSQL, a schema change shows through an older snapshot
                if snapshot.versions(name).schema_changed <= index:
                    break
        yield name, index, found
