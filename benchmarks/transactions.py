"""Runs plain Django code beside the nodes of a cluster, or on Django's own SQLite backend.

orm.py, rows.py and profile/ measure with it. Django's own backend syncs each commit to one disk. A commit of raftlog is
on the disks of a majority.
"""

from __future__ import annotations

import dataclasses
import itertools
import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal

from benchmarks.apply_trace import AppliedBatch, read_trace
from benchmarks.loops import Closed, LoadFailed, Measured, merged, run_jobs, shares
from benchmarks.nodes import node_cpu, started
from benchmarks.systems import Client
from benchmarks.systems.raftlog import DjangoClient, RaftlogTarget
from raftlog.runtime import clock
from raftlog.testing.processes import NodeProcess, ProcessCluster

Kind = Literal["create", "ten", "bulk", "update", "hot", "read", "page", "related", "save", "search"]

THREADS_IN_A_PROCESS = 4
HUGE = 100_000  # rows of the largest bulk_create()
TIMEOUT = 120.0  # seconds
VALUE = "x" * 100
PAGE_READS, PAGE_WRITES = 20, 2
FULL_SYNC = "PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL;"
STOCK_DATABASE = {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": {"timeout": 120, "init_command": FULL_SYNC}}


@dataclasses.dataclass(frozen=True)
class Plan:
    """Transactions to measure: `writers` threads beside `hosts` nodes. `rows` is the size of a bulk_create()."""

    name: str
    kind: Kind
    writers: int
    hosts: int = 1
    rows: int = 1000


@dataclasses.dataclass(frozen=True)
class TransactionTarget(RaftlogTarget):
    """With `is_traced`, the client notes when it proposes a commit and when it has the answer."""

    plan: Plan
    is_traced: bool = False

    def connect(self) -> Client:
        self.set_up()
        return TransactionClient(self.plan, is_traced=self.is_traced)


class TransactionClient(DjangoClient):
    """Each put is one transaction, whatever its key and value are."""

    def __init__(self, plan: Plan, *, is_traced: bool) -> None:
        self._transaction = transaction_of(plan)
        self._commits = trace_commits() if is_traced else []

    def put(self, key: str, value: bytes) -> None:
        self._transaction()

    def report(self) -> Measured:
        return Measured(records=self._commits)


def transaction_of(plan: Plan) -> Callable[[], object]:
    """A function that does one transaction, for one thread. Each thread has a row of its own, except in "hot"."""
    from django.db import transaction

    from benchmarks.site.models import Item

    items = Item.objects
    if plan.kind == "create":
        return lambda: items.create(name=VALUE)
    if plan.kind == "bulk":
        return lambda: items.bulk_create([Item(name=VALUE) for _ in range(plan.rows)])
    if plan.kind == "ten":

        @transaction.atomic
        def create_ten() -> None:
            for _ in range(10):
                items.create(name=VALUE)

        return create_ten
    if plan.kind == "page":
        return page_of(items)
    first = items.order_by("pk").first() if plan.kind == "hot" else None
    return transaction_on(first or items.create(name=VALUE), plan.kind)


def transaction_on(item: Any, kind: Kind) -> Callable[[], object]:
    """As transaction_of(), for the kinds that need a row. "search" needs the index that search.py makes."""
    from django.db.models import F

    from benchmarks.site.models import Item, Sale

    numbers = itertools.count()

    def save() -> None:
        item.name = f"black coffee x{next(numbers)}"
        item.save()

    if kind == "read":
        return lambda: Item.objects.get(pk=item.pk)
    if kind == "related":
        return lambda: Sale.objects.create(item=item, name=VALUE, number=next(numbers))
    if kind == "search":
        return lambda: list(Item.objects.raw("SELECT rowid AS id, name FROM words('tea 77') ORDER BY rank"))
    return save if kind == "save" else lambda: Item.objects.filter(pk=item.pk).update(number=F("number") + 1)


def page_of(items: Any) -> Callable[[], object]:
    """A function that does what a page of a site does: it reads rows by their keys, and writes some."""
    keys = [items.create(name=VALUE).pk for _ in range(PAGE_READS)]

    def page() -> None:
        for key in keys:
            items.get(pk=key)
        for _ in range(PAGE_WRITES):
            items.create(name=VALUE)

    return page


def trace_commits() -> list[tuple[float, float]]:
    """From now on, the list gets the moments of each proposal of a transaction and of its answer."""
    from raftlog.client.node_log import NodeLog

    found: list[tuple[float, float]] = []
    commit = NodeLog.commit

    def traced(*arguments: object) -> object:
        proposed = clock.monotonic()
        apply_result = commit(*arguments)  # type: ignore[arg-type]
        found.append((proposed, clock.monotonic()))
        return apply_result

    NodeLog.commit = traced  # type: ignore[method-assign, assignment]
    return found


@dataclasses.dataclass(frozen=True)
class Window:
    """The results of one plan, between two moments. `node_cpu` has the seconds of CPU time that each node used."""

    plan: Plan
    start: float
    end: float
    measured: Measured
    node_cpu: dict[str, float]

    @property
    def cpu_ms(self) -> float:
        """Milliseconds of CPU time that all processes used for one transaction."""
        return 1000 * (sum(self.measured.cpu) + sum(self.node_cpu.values())) / self.measured.latencies.count


class Sides:
    """The two places where the same code runs: a cluster, and an application on Django's own SQLite backend."""

    def __init__(self, cluster: ProcessCluster, trace: Path, stock_database: Path) -> None:
        self.cluster = cluster
        self.leader = cluster[cluster.wait_for_leader(60)]
        self.followers = [node for node in cluster if node is not self.leader]
        self._trace = trace
        self.stock = stock_application(self.leader, stock_database)
        self.stock.manage("migrate", "--run-syncdb", "--verbosity=0", "--skip-checks")

    def run_stock(self, plan: Plan, seconds: float) -> Window:
        jobs = [Closed(TransactionTarget(self.stock.environment, plan), n, seconds, 0) for n in processes(plan.writers)]
        return checked(Window(plan, 0, 0, merged(run_jobs(jobs)), {}))

    def run(self, plan: Plan, seconds: float, *, is_traced: bool = False) -> Window:
        jobs = [
            Closed(TransactionTarget(host.environment, plan, is_traced), n, seconds, 0)
            for number, host in enumerate([self.leader, *self.followers][: plan.hosts])
            for n in processes(plan.writers // plan.hosts + (number < plan.writers % plan.hosts))
        ]
        before: dict[str, float] = {}
        start = 0.0

        def on_ready() -> None:
            nonlocal start
            self.cluster.wait_all_applied(TIMEOUT)
            before.update(node_cpu(self.cluster))
            start = clock.monotonic()

        measured = merged(run_jobs(jobs, on_ready))
        self.cluster.wait_all_applied(TIMEOUT)
        used = {name: cpu - before[name] for name, cpu in node_cpu(self.cluster).items()}
        return checked(Window(plan, start, clock.monotonic(), measured, used))

    def applied(self, node: NodeProcess, window: Window) -> list[AppliedBatch]:
        """The batches that the node has applied in that time."""
        return read_trace(self._trace.with_suffix(f".{node.node_id}"), window.start, window.end)

    def stages(self, window: Window) -> dict[str, float]:
        """Stage -> mean milliseconds of one transaction of a single traced writer. Raises LoadFailed.

        A transaction is followed through its node if the node applied exactly one batch between proposal and answer.
        """
        batches = self.applied(self.leader, window)
        commits = [moments for moments in window.measured.records if moments[0] >= window.start]
        followed = [
            (proposed, batch, answered)
            for proposed, answered in commits
            for batch in batches
            if proposed <= batch.started and batch.ended <= answered
        ]
        if not followed:
            raise LoadFailed("no commit could be traced through its node: increase --seconds")
        whole = window.measured.latencies.total / window.measured.latencies.count
        in_commit = sum(answered - proposed for proposed, answered in commits) / len(commits)
        seconds = {
            "application: ORM, SQL, capture": whole - in_commit,
            "propose until committed": mean([batch.started - proposed for proposed, batch, _ in followed]),
            "certify and apply on this host": mean([batch.ended - batch.started for _, batch, _ in followed]),
            "answer": mean([answered - batch.ended for _, batch, answered in followed]),
            "whole transaction": whole,
        }
        return {stage: round(1000 * value, 3) for stage, value in seconds.items()}


def stock_application(node: NodeProcess, database: Path) -> NodeProcess:
    """An application like those beside the node, but on Django's own backend. Its process is never started."""
    found = NodeProcess(node.options, database.parent, node.command, node.environment)
    found.environment |= {"RAFTLOG_BENCH_DATABASE": json.dumps(STOCK_DATABASE), "RAFTLOG_SQLITE_FILE": str(database)}
    return found


@contextmanager
def both_sides(directory: Path) -> Iterator[Sides]:
    """Run three nodes inside the block, and prepare a database for Django's own backend."""
    trace = directory / "trace"
    with started(
        directory / "nodes",
        3,
        "database",
        environment={"RAFTLOG_BENCH_APPLY": str(trace)},
        PROPOSAL_TIMEOUT=int(TIMEOUT),
    ) as cluster:
        yield Sides(cluster, trace, directory / "stock.sqlite3")


def processes(writers: int) -> list[int]:
    """How many writers each application process on one host has."""
    return shares(writers, THREADS_IN_A_PROCESS)


def checked(window: Window) -> Window:
    """Raises LoadFailed if no transaction has ended: there is no figure."""
    if not window.measured.latencies.count:
        raise LoadFailed(
            f"{window.plan.name}: {window.measured.trouble or 'no transaction ended: give more --seconds'}"
        )
    return window


def mean(values: Sequence[float]) -> float:
    return sum(values) / len(values)
