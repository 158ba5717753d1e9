"""Plain Django code on three nodes, beside Django's own SQLite backend, and commands and reads through the ORM."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable, Iterator
from typing import Any

from benchmarks.cases import Gathered, Row, Run, case
from benchmarks.commit import limit
from benchmarks.loops import closed_loop
from benchmarks.nodes import started
from benchmarks.systems import Client
from benchmarks.systems.raftlog import ORM, CommandTarget, DjangoClient, RaftlogTarget
from benchmarks.transactions import HUGE, TIMEOUT, Plan, Sides, Window, both_sides

OURS = "raftlog"
STOCK = "stock SQLite"
WRITERS = (1, 4, 16, 64)
BULK_ROWS = 100


def in_turns(run: Run, gathered: Gathered, sides: Sides, plan: Plan, params: dict[str, int]) -> Window:
    """Measure a plan once on each side. Returns the window of our side."""
    run.note(f"{plan.name}, writers: {plan.writers}, on hosts: {plan.hosts}")
    theirs = sides.run_stock(plan, run.seconds)
    ours = sides.run(plan, run.seconds)
    rows, unit = (plan.rows, "rows per second") if plan.kind == "bulk" else (1, "per second")
    for system, window, beside in ((OURS, ours, STOCK), (STOCK, theirs, "")):
        measured = window.measured
        rate = round(rows * measured.steady_rate(plan.writers), 1)
        gathered.add(plan.name, system, params, unit, rate, beside=beside, note=measured.trouble)
        gathered.add(f"{plan.name}: median", system, params, "ms", measured.ms(0.5), beside=beside)
        gathered.add(f"{plan.name}: longest", system, params, "ms", measured.ms(1), beside=beside)
        gathered.add(f"{plan.name}: CPU of all processes", system, params, "CPU ms", window.cpu_ms, beside=beside)
    return ours


@case(
    "transactions",
    "create() by 1 to 64 writers on one host and on three, beside the stock SQLite backend with full sync",
    seconds=130,
    quick_seconds=15,
)
def writers(run: Run) -> Iterator[Row]:
    gathered = Gathered("transactions")
    with both_sides(run.directory) as sides:
        for _ in range(run.repeats):
            for hosts in (1,) if run.quick else (1, 3):
                for count in (1, 16) if run.quick else [n for n in WRITERS if n >= hosts]:
                    name = "create()" if hosts == 1 else f"create(), on {hosts} hosts"
                    in_turns(run, gathered, sides, Plan(name, "create", count, hosts=hosts), {"writers": count})
    yield from gathered.rows()


@case(
    "orm",
    "transactions of ten rows and in bulk, updates and reads, compared with stock SQLite with full sync",
    seconds=140,
    quick_seconds=15,
)
def orm(run: Run) -> Iterator[Row]:
    gathered = Gathered("orm")
    plans = [
        Plan("atomic(): 10 × create()", "ten", 1),
        Plan("atomic(): 10 × create()", "ten", 16),
        Plan("update(F()), a row each", "update", 16),
        Plan("update(F()), one row", "hot", 16),
        Plan(f"bulk_create({HUGE:,})", "bulk", 1, rows=HUGE),
        Plan("get() by key", "read", 4),
    ]
    always = [Plan("bulk_create(1,000)", "bulk", 1), Plan("get() by key", "read", 1)]
    with both_sides(run.directory) as sides:
        for _ in range(run.repeats):
            for plan in always if run.quick else [*plans, *always]:
                window = in_turns(run, gathered, sides, plan, {"writers": plan.writers})
                if plan is always[0]:
                    batches = sides.applied(sides.followers[0], window)
                    rows = plan.rows * window.measured.latencies.count
                    rate = rows / sum(batch.ended - batch.started for batch in batches)
                    gathered.add("rows applied by a follower", OURS, {}, "rows per second", rate)
    yield from gathered.rows()


@case(
    "commands",
    "commands that write through the ORM, until all three nodes have applied them: one row each, and many",
    seconds=45,
    quick_seconds=12,
)
def commands(run: Run) -> Iterator[Row]:
    gathered = Gathered("commands")
    loads = [("one row a command", 1, clients) for clients in ((64,) if run.quick else (1, 16, 64))]
    loads.append((f"{BULK_ROWS} rows a command", BULK_ROWS, 8))
    with ORM.cluster(run.directory / "nodes", 3) as cluster:
        leader = cluster[cluster.wait_for_leader(60)]
        for repeat in range(run.repeats):
            for name, rows, clients in loads:
                run.note(f"{name}, {clients} clients, repeat {repeat + 1}")
                measured = closed_loop(CommandTarget(leader.environment, rows), clients, run.seconds)
                cluster.wait_all_applied(TIMEOUT)
                params, unit = {"clients": clients}, "per second" if rows == 1 else "rows per second"
                gathered.add(name, OURS, params, unit, rows * measured.steady_rate(clients), note=limit(measured))
                gathered.add(f"{name}: median", OURS, params, "ms", measured.ms(0.5))
    yield from gathered.rows()


@case(
    "reads",
    "one row by its key: a plain query, inside linearizable() and inside max_staleness(), without and with leases",
    seconds=110,
    quick_seconds=20,
)
def reads(run: Run) -> Iterator[Row]:
    gathered = Gathered("reads")
    for leases in (False,) if run.quick else (False, True):
        with started(run.directory / f"leases {leases}", 3, "database", READ_LEASE=leases) as cluster:
            leader = cluster[cluster.wait_for_leader(60)]
            follower = next(node for node in cluster if node is not leader)
            for repeat in range(run.repeats):
                for place, node in (("leader", leader), ("follower", follower)):
                    for guarantee in GUARANTEES:
                        for count in (1, 8) if run.quick else (1, 8, 32):
                            run.note(f"{guarantee}, {count} clients beside the {place}, repeat {repeat + 1}")
                            measured = closed_loop(ReadTarget(node.environment, guarantee), count, run.seconds)
                            name = f"{guarantee} beside the {place}" + (", with leases" if leases else "")
                            params = {"clients": count}
                            gathered.add(name, OURS, params, "per second", measured.per_second, note=limit(measured))
                            gathered.add(f"{name}: median", OURS, params, "ms", measured.ms(0.5))
    yield from gathered.rows()


GUARANTEES = ("plain query", "linearizable()", "max_staleness(5)")


@dataclasses.dataclass(frozen=True)
class ReadTarget(RaftlogTarget):
    guarantee: str

    def connect(self) -> Client:
        self.set_up()
        return ReadClient(self.guarantee)


class ReadClient(DjangoClient):
    """Each put reads one row by its key, inside the block of the guarantee."""

    def __init__(self, guarantee: str) -> None:
        import raftlog
        from benchmarks.site.models import Item

        blocks: dict[str, Callable[[], Any]] = {
            "plain query": contextlib.nullcontext,
            "linearizable()": raftlog.linearizable,
            "max_staleness(5)": lambda: raftlog.max_staleness(5),
        }
        self._block = blocks[guarantee]
        self._items = Item.objects
        self._key = self._items.create(name="to read").pk

    def put(self, key: str, value: bytes) -> None:
        with self._block():
            self._items.get(pk=self._key)
