"""An application process of the workload `fresh-reads`: one thread writes, and the others read until stdin ends.

Each table has a row for each host, which only that host writes, and whose value only grows. The threads keep their
connections, and never begin a request.
"""

import mmap
import random
import threading
from collections.abc import Callable
from contextlib import nullcontext
from functools import cache, partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.exceptions import RaftlogError
from raftlog.utils import clock
from tests.torture.worker_threads import client_main, run_threads


class Table(NamedTuple):
    model: str
    field: str
    writes: int  # its weight among all writes
    reads: int  # likewise


TABLES: Final = (
    Table("Hit", "count", writes=60, reads=1),
    Table("Counter", "value", writes=30, reads=1),
    Table("Account", "balance", writes=5, reads=5),
    Table("Joint", "balance", writes=1, reads=5),
)
VIEW: Final = "torture_hit_counts"  # of the first table
QUERY, THROUGH_VIEW, IN_TRANSACTION = SINGLE_WAYS = ("queries", "queries of a view", "queries in a transaction")
WAY_WEIGHTS: Final = (92, 4, 4)
IN_LONG_TRANSACTION: Final = "queries in a long transaction"
WAYS: Final = (*SINGLE_WAYS, IN_LONG_TRANSACTION)
LONG_TRANSACTION: Final = 4.0  # seconds, which is longer than a new leader first waits for the primary's transactions
BY_LEASE, FAILED = "of them answered by the lease alone", "reads that failed"
FIGURES: Final = (*WAYS, BY_LEASE, FAILED)
WRITE_PAUSE, READ_PAUSE = 0.1, 0.04  # seconds, at most
READS_PER_PAUSE: Final = 10
COMMAND_SHARE: Final = 0.7  # of the writes on PostgreSQL


class Work(msgspec.Struct):
    """The work of a process, which clients.py sends as one line of JSON."""

    name: str
    host: int  # from 0
    hosts: int
    threads: int  # that read
    seed: int
    directory: str


class Board:
    """The numbers that all processes of a run share, in a mapped file. A processor stores each of them atomically.

    `acknowledged` and `shown` have a lower bound for the value of each row, by table and host. `counts` has FIGURES, by
    host and thread.
    """

    def __init__(self, directory: Path, hosts: int, threads: int) -> None:
        rows, size = len(TABLES) * hosts, 8 * hosts * (2 * len(TABLES) + threads * len(FIGURES))
        with (directory / "board").open("a+b") as file:
            file.truncate(size)
            numbers = memoryview(mmap.mmap(file.fileno(), size)).cast("q")
        self.acknowledged = _divided(numbers[:rows], hosts)
        self.shown = _divided(numbers[rows : 2 * rows], hosts)
        self.counts = [_divided(each, len(FIGURES)) for each in _divided(numbers[2 * rows :], threads * len(FIGURES))]

    def figures(self) -> dict[str, int]:
        threads = [thread for host in self.counts for thread in host]
        return {name: sum(thread[position] for thread in threads) for position, name in enumerate(FIGURES)}


def _divided(numbers: memoryview, length: int) -> list[memoryview]:
    return [numbers[start : start + length] for start in range(0, len(numbers), length)]


def model_of(table: Table) -> Any:
    from django.apps import apps

    return apps.get_model("torture", table.model)


@cache
def query_of(table: Table) -> str:
    return str(model_of(table).objects.order_by("pk").values_list(table.field).query)


def fill(hosts: int) -> None:
    from django.db import connection

    for table in TABLES:
        more = {"pair": 0} if table.model == "Joint" else {}
        model = model_of(table)
        model.objects.bulk_create(model(pk=host + 1, **{table.field: 0}, **more) for host in range(hosts))
    with connection.cursor() as cursor:
        cursor.execute(f"CREATE VIEW {VIEW} AS SELECT id, count FROM torture_hit")


def succeeds(call: Callable[[], object]) -> bool:
    """Return whether the call met no error that a fault may cause."""
    from django.db import InterfaceError, OperationalError, connection

    try:
        call()
    except RaftlogError, OperationalError, InterfaceError:
        if connection.connection is not None and not connection.is_usable():  # PostgreSQL's server may be gone
            connection.close()
        clock.sleep(0.02)
        return False
    return True


def write(work: Work, board: Board, stopping: Callable[[], bool]) -> None:
    """Write this host's rows, and record when each write was acknowledged."""
    from django.db import connection

    from tests.torture.torture_site.commands import raise_value

    rng = random.Random(f"{work.seed}/{work.name}")
    with Path(work.directory, f"{work.name}.writes").open("w", buffering=1) as moments:
        while not stopping():
            clock.sleep(rng.uniform(0, WRITE_PAUSE))
            (number,) = rng.choices(range(len(TABLES)), [table.writes for table in TABLES])
            table, value = TABLES[number], board.acknowledged[number][work.host] + 1
            # On PostgreSQL, only a command can return before the primary's server shows its rows.
            is_command = connection.vendor == "postgresql" and rng.random() < COMMAND_SHARE
            function = raise_value.propose if is_command else raise_value.function
            if succeeds(partial(function, model=table.model, field=table.field, pk=work.host + 1, value=value)):
                board.acknowledged[number][work.host] = value
                moments.write(f"{clock.monotonic()}\n")


class Reader:
    """One thread. It writes a line to its process's file NAME.stale for each stale read."""

    current = threading.local()

    def __init__(self, work: Work, board: Board, number: int) -> None:
        self._work, self._board = work, board
        self._rng = random.Random(f"{work.seed}/{work.name}/{number}")
        self._counts = board.counts[work.host][number]

    def run(self, stopping: Callable[[], bool]) -> None:
        rng = self._rng
        while not stopping():
            if rng.random() < 1 / READS_PER_PAUSE:
                clock.sleep(rng.uniform(0, READ_PAUSE))
            (way,) = rng.choices(SINGLE_WAYS, WAY_WEIGHTS)
            (number,) = rng.choices(range(len(TABLES)), [table.reads for table in TABLES])
            if not succeeds(partial(self._count_check, way, 0 if way == THROUGH_VIEW else number)):
                self._counts[FIGURES.index(FAILED)] += 1

    def run_long_transactions(self, stopping: Callable[[], bool]) -> None:
        """For READ COMMITTED, at which each statement must be as fresh as a transaction's first."""
        while not stopping():
            if not succeeds(self._read_in_long_transaction):
                self._counts[FIGURES.index(FAILED)] += 1

    def _read_in_long_transaction(self) -> None:
        from django.db import transaction

        ends_at = clock.monotonic() + LONG_TRANSACTION
        with transaction.atomic():
            while clock.monotonic() < ends_at:
                self._count_check(IN_LONG_TRANSACTION, self._rng.randrange(2))  # the tables that are written most
                clock.sleep(self._rng.uniform(0, READ_PAUSE / 4))

    def _count_check(self, way: str, number: int) -> None:
        self.current.is_by_lease = False
        self._check(way, number)
        self._counts[FIGURES.index(way)] += 1
        self._counts[FIGURES.index(BY_LEASE)] += self.current.is_by_lease

    def _check(self, way: str, number: int) -> None:
        table, shown = TABLES[number], self._board.shown[number]
        bounds = {"acknowledged": self._board.acknowledged[number].tolist(), "shown": shown.tolist()}
        values = self._read(way, table)
        for host, value in enumerate(values):
            for what, least in bounds.items():
                if value < least[host]:
                    self._report(f"{way}: {table.model} {host + 1} was {value}, after {least[host]} had been {what}")
            if value > shown[host]:  # if two readers race, the lower value may stay, which is a bound too
                shown[host] = value

    def _read(self, way: str, table: Table) -> list[int]:
        from django.db import connection, transaction

        # The text is the ORM's, but building it each time would take longer than the query.
        sql = f"SELECT count FROM {VIEW} ORDER BY id" if way == THROUGH_VIEW else query_of(table)
        with transaction.atomic() if way == IN_TRANSACTION else nullcontext(), connection.cursor() as cursor:
            cursor.execute(sql)
            return [value for (value,) in cursor.fetchall()]

    def _report(self, text: str) -> None:
        source = "its lease" if self.current.is_by_lease else "its node"
        with Path(self._work.directory, f"{self._work.name}.stale").open("a") as file:
            file.write(f"at {clock.monotonic():.3f} on host {self._work.host + 1}, confirmed by {source}, {text}\n")


def notice_leases() -> None:
    """Tell each reader whether its last statement ran without asking the node."""
    from raftlog.client import freshness

    def check(*arguments: Any) -> freshness.Freshness:
        answer = original(*arguments)
        Reader.current.is_by_lease = answer is not freshness.Freshness.UNKNOWN
        return answer

    original, freshness.check = freshness.check, check  # type: ignore[assignment]


def run(work: Work, stopping: Callable[[], bool]) -> None:
    from django.db import connection

    board = Board(Path(work.directory), work.hosts, work.threads)
    notice_leases()
    readers = [Reader(work, board, number).run for number in range(work.threads)]
    if connection.vendor == "postgresql":  # on SQLite, a transaction keeps its first snapshot
        readers[-1] = Reader(work, board, work.threads - 1).run_long_transactions
    run_threads([partial(write, work, board), *readers], stopping)


if __name__ == "__main__":
    client_main(Work, run)
