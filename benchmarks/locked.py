"""Many threads on one host read and write. How often does one see "database is locked", and how long does one wait?

The same ORM code runs on Django's own SQLite backend (WAL, synchronous=FULL) and on raftlog with real nodes. 64 threads
in four processes read, or read and then write, in atomic(). Work that meets other work is run again, as raftlog's
middleware does for a request. A wait is that of the whole work, with its repetitions.
"""

from __future__ import annotations

import dataclasses
import random
import threading
from collections.abc import Callable, Iterator
from typing import Any, Final

from benchmarks.cases import Gathered, Row, Run, case
from benchmarks.loops import Histogram, Measured, closed_loop
from benchmarks.systems import Client
from benchmarks.systems.raftlog import DjangoClient, RaftlogTarget
from benchmarks.transactions import both_sides
from raftlog.runtime import clock

CASE: Final = "locked"
THREADS: Final = 64
ACCOUNTS: Final = 2_000
MAX_ATTEMPTS: Final = 1_000
REQUESTS: Final = 5  # pieces of work on one connection
FILL: Final = f"""
from benchmarks.site.models import Item
Item.objects.bulk_create(Item(pk=key, name="account", number=100) for key in range(1, {ACCOUNTS} + 1))
"""


@dataclasses.dataclass(frozen=True)
class WorkTarget(RaftlogTarget):
    def connect(self) -> Client:
        self.set_up()
        return WorkClient()


class WorkClient(DjangoClient):
    """Each put is a piece of work: half of them read, the others read and then write."""

    def __init__(self) -> None:
        from django.db import connection

        from raftlog import retry_on_conflict
        from raftlog.state_machine.port import port_of

        self._random = random.Random(threading.get_native_id())
        self._done = 0
        self._measured = Measured()
        # Django's own backend has no conflicts. There the caller must repeat the work itself.
        retry: Callable[[Any], Any] = retry_on_conflict if port_of(connection).captures else lambda work: work
        self._work = {"read": retry(self._counted(self._read)), "write": retry(self._counted(self._write))}

    def put(self, key: str, value: bytes) -> None:
        from django.db import OperationalError, connection

        from raftlog import TransactionConflict

        kind = self._random.choice(("read", "write"))
        began = clock.monotonic()
        for _ in range(MAX_ATTEMPTS):
            try:
                self._work[kind]()
                break
            except TransactionConflict:
                continue
            except OperationalError as error:
                if "locked" not in str(error):
                    raise
                self._measured.errors["database is locked"] += 1
        else:
            raise RuntimeError(f"given up after {MAX_ATTEMPTS} attempts")
        self._measured.durations.setdefault(kind, Histogram()).add(clock.monotonic() - began)
        self._done += 1
        if self._done % REQUESTS == 0:
            connection.close()  # as Django does after a request

    def report(self) -> Measured:
        return self._measured

    def _counted(self, work: Callable[[], None]) -> Callable[[], None]:
        from raftlog import TransactionConflict

        def attempt() -> None:
            try:
                work()
            except TransactionConflict:
                self._measured.errors["conflict"] += 1
                raise

        return attempt

    def _read(self) -> None:
        from django.db import transaction

        from benchmarks.site.models import Item

        with transaction.atomic():
            first = self._random.randrange(1, ACCOUNTS - 20)
            list(Item.objects.filter(pk__range=(first, first + 20)))
            Item.objects.get(pk=self._random.randrange(1, ACCOUNTS + 1))

    def _write(self) -> None:
        from django.db import transaction

        from benchmarks.site.models import Item

        source, target = self._random.sample(range(1, ACCOUNTS + 1), 2)
        with transaction.atomic():
            accounts = Item.objects.in_bulk([source, target])
            accounts[source].number -= 1
            accounts[target].number += 1
            accounts[source].save()
            accounts[target].save()


@case(
    CASE,
    '"database is locked" errors and wait times: 64 threads that read and write on one host',
    seconds=60,
    quick_seconds=30,
    by_default=False,
)
def locked(run: Run) -> Iterator[Row]:
    gathered = Gathered(CASE)
    with both_sides(run.directory) as sides:
        for system, host in (("stock SQLite", sides.stock), ("raftlog", sides.leader)):
            run.note(system)
            host.manage("shell", "-v", "0", "-c", FILL)
            add_rows(gathered, system, closed_loop(WorkTarget(host.environment), THREADS, run.seconds), run.seconds)
    yield from gathered.rows()


def add_rows(gathered: Gathered, system: str, measured: Measured, seconds: float) -> None:
    for error, count in ({"database is locked": 0, "conflict": 0} | measured.errors).items():
        gathered.add(error, system, {}, "in all", count)
    for kind, histogram in measured.durations.items():
        gathered.add(f"{kind}s", system, {}, "per second", histogram.count / seconds)
        for name, share in (("median", 0.5), ("99th percentile", 0.99), ("longest", 1.0)):
            gathered.add(f"{kind}s: {name}", system, {}, "ms", 1000 * histogram.quantile(share))
