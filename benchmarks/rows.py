"""The cost of a large database: create(), its commit, and get() by key, with 10⁴, 10⁵ and 10⁶ rows in a table.

One writer works beside the leader of three nodes. "Until committed" is the time from the proposal until the node begins
to apply it. That part is the log's, so it should not depend on the number of rows.
"""

from __future__ import annotations

import dataclasses
import random
from collections.abc import Iterator
from typing import Final

from benchmarks.cases import Gathered, Row, Run, case
from benchmarks.join import fill
from benchmarks.loops import closed_loop
from benchmarks.systems import Client
from benchmarks.systems.raftlog import DjangoClient, RaftlogTarget
from benchmarks.transactions import Plan, Sides, both_sides
from raftlog.runtime import clock

CASE: Final = "rows"
OURS: Final = "raftlog"
ROWS: Final = (10_000, 100_000, 1_000_000)
QUICK_ROWS: Final = (10_000, 100_000)
COMMITTED: Final = "propose until committed"
BEYOND: Final = 1_000_000_000  # create() continues from this key, so that the keys below can be filled in
SETTLE: Final = 5.0  # seconds for the disk, after many rows were written
TIMEOUT: Final = 600.0  # seconds


@dataclasses.dataclass(frozen=True)
class ItemsTarget(RaftlogTarget):
    """An application of a host whose database has items with the keys 1 to `rows`."""

    rows: int = 1

    def connect(self) -> Client:
        self.set_up()
        return ItemsClient(self.rows)


class ItemsClient(DjangoClient):
    """A put creates an item. A get reads one of the items 1 to `rows` by its key, without asking the leader."""

    def __init__(self, rows: int) -> None:
        from benchmarks.site.models import Item

        self._items = Item.objects
        self._rows = rows
        self._random = random.Random(rows)

    def put(self, key: str, value: bytes) -> None:
        self._items.create(name=key)

    def get(self, key: str) -> bytes | None:
        return self._items.get(pk=self._random.randint(1, self._rows)).name.encode()


@case(
    CASE,
    "create(), its commit, and get() by key, with 10⁴, 10⁵ and 10⁶ rows in the table",
    seconds=130,
    quick_seconds=20,
)
def rows(run: Run) -> Iterator[Row]:
    gathered = Gathered(CASE)
    with both_sides(run.directory) as sides:
        fill(sides.leader, BEYOND, BEYOND + 1)
        filled = 0
        for count in QUICK_ROWS if run.quick else ROWS:
            run.note(f"{count:,} rows")
            fill(sides.leader, filled + 1, count + 1)
            filled = count
            sides.cluster.wait_all_applied(TIMEOUT)
            clock.sleep(0.5 if run.quick else SETTLE)
            for repeat in range(run.repeats):
                run.note(f"{count:,} rows, repeat {repeat + 1}")
                measure(run, sides, gathered, count)
    yield from gathered.rows()


def measure(run: Run, sides: Sides, gathered: Gathered, count: int) -> None:
    params = {"rows": count}
    window = sides.run(Plan("create()", "create", 1), run.seconds, is_traced=True)
    created = window.measured
    gathered.add("create(): median", OURS, params, "ms", created.ms(0.5))
    gathered.add("create(): 99th percentile", OURS, params, "ms", created.ms(0.99))
    gathered.add("create()", OURS, params, "per second", created.per_second)
    gathered.add("create(), until committed: mean", OURS, params, "ms", sides.stages(window)[COMMITTED])
    read = closed_loop(ItemsTarget(sides.leader.environment, count), 1, run.seconds, operation="get")
    gathered.add("get() by key: median", OURS, params, "ms", read.ms(0.5), note=read.trouble)
    gathered.add("get() by key", OURS, params, "per second", read.per_second)
    size = sides.leader.database.stat().st_size / (1 << 20)
    gathered.add("the database's file", OURS, params, "MiB", round(size, 1))
