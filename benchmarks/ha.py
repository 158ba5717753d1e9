"""The same Django code on three hosts, of which one may be lost: raftlog, PostgreSQL with standbys, Galera.

Three servers run on this machine, and the application stands beside the first one. Django's own SQLite backend, which
nothing replicates, shows what the code itself takes. Only one system runs at a time, and each repeat runs all of them.
"""

from __future__ import annotations

import dataclasses
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from benchmarks.cases import Gathered, Row, Run, case, not_measured
from benchmarks.loops import HEAD_START, Closed, Measured, merged, run_jobs
from benchmarks.nodes import node_cpu, started
from benchmarks.systems import Client
from benchmarks.systems.galera import MariaDB
from benchmarks.systems.hosts import Hosts, Replicated, application, migrate
from benchmarks.systems.standbys import PostgreSQL
from benchmarks.transactions import STOCK_DATABASE, TIMEOUT, Plan, TransactionClient, TransactionTarget, processes
from raftlog.runtime import clock
from raftlog.testing.processes import ProcessCluster

OURS = "raftlog"
STOCK = "stock SQLite, one host"
PLANS = [
    *(Plan("create()", "create", writers) for writers in (1, 16, 64)),
    Plan("create(), two indexes and a foreign key", "related", 16),
    *(Plan("atomic(): 10 × create()", "ten", writers) for writers in (1, 16)),
    Plan("page: 20 × get(), 2 × create()", "page", 16),
    Plan("get() by key", "read", 16),
]
QUICK_PLANS = [PLANS[1]]
WARM_UP = 1.0  # seconds of writes before the server goes
OUTAGE = 20.0  # seconds in which a write must succeed again


class RaftlogHosts:
    """The cluster's leader is on the host a."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self._cluster = cluster
        leader = cluster.wait_for_leader(TIMEOUT)
        others = [node.node_id for node in cluster if node.node_id != leader]
        self._nodes = dict(zip("abc", [leader, *others], strict=True))

    def application(self, host: str) -> Mapping[str, str]:
        return self._cluster[self._nodes[host]].environment

    def cpu(self) -> float:
        self._cluster.wait_all_applied(TIMEOUT)
        return sum(node_cpu(self._cluster).values())

    def lose_first(self) -> float:
        self._cluster[self._nodes["a"]].kill()
        return clock.monotonic()


@dataclasses.dataclass(frozen=True)
class Raftlog:
    name: str = OURS
    durability: str = "fsync on two of three"

    def missing(self) -> str:
        return ""

    @contextmanager
    def start(self, directory: Path) -> Iterator[RaftlogHosts]:
        with started(directory, 3, "database", PROPOSAL_TIMEOUT=int(TIMEOUT)) as cluster:
            yield RaftlogHosts(cluster)


@dataclasses.dataclass(frozen=True)
class StockHosts:
    """One host, whose database is a file."""

    database: Path

    def application(self, host: str) -> Mapping[str, str]:
        return application({**STOCK_DATABASE, "NAME": str(self.database)})

    def cpu(self) -> float:
        return 0.0

    def lose_first(self) -> float:
        raise NotImplementedError("there is one host")


@dataclasses.dataclass(frozen=True)
class Stock:
    name: str = STOCK
    durability: str = "fsync on this disk"

    def missing(self) -> str:
        return ""

    @contextmanager
    def start(self, directory: Path) -> Iterator[StockHosts]:
        directory.mkdir()
        hosts = StockHosts(directory / "stock.sqlite3")
        migrate(hosts.application("a"))
        yield hosts


SYSTEMS: tuple[Replicated, ...] = (Raftlog(), PostgreSQL(), MariaDB(), Stock())


@case(
    "ha",
    "the same Django code on raftlog, PostgreSQL with synchronous standbys, Galera and stock SQLite; a lost server",
    seconds=480,
    quick_seconds=60,
    in_quick=False,
)
def ha(run: Run) -> Iterator[Row]:
    run.directory.parent.chmod(0o711)  # the servers of databases run as users of their own, and must get through
    gathered = Gathered("ha")
    for system in SYSTEMS:
        if why := system.missing():
            yield not_measured("ha", "create()", system.name, "per second", why)
    for repeat in range(run.repeats):
        for system in SYSTEMS:
            if system.missing():
                continue
            run.note(f"{system.name}, repeat {repeat + 1}")
            with system.start(run.directory / f"{repeat}-{type(system).__name__}") as hosts:
                for plan in QUICK_PLANS if run.quick else PLANS:
                    measure(run, gathered, system, hosts, plan)
                if system.name != STOCK:
                    beside = "" if system.name == OURS else OURS
                    outage = lose_a_server(hosts)
                    gathered.add("a server is killed: first write", system.name, {}, "ms", outage, beside=beside)
    yield from gathered.rows()


def measure(run: Run, gathered: Gathered, system: Replicated, hosts: Hosts, plan: Plan) -> None:
    environment = hosts.application("a")
    jobs = [Closed(TransactionTarget(environment, plan), n, run.seconds, 0) for n in processes(plan.writers)]
    before = 0.0

    def on_ready() -> None:
        nonlocal before
        before = hosts.cpu()

    measured = merged(run_jobs(jobs, on_ready))
    used = hosts.cpu() - before + sum(measured.cpu)
    params = {"writers": plan.writers}
    rate = round(measured.steady_rate(plan.writers), 1)
    note = "; ".join(filter(None, [system.durability, measured.trouble]))
    ours = "" if system.name == OURS else OURS
    gathered.add(plan.name, system.name, params, "per second", rate, beside=ours, note=note)
    gathered.add(f"{plan.name}: median", system.name, params, "ms", measured.ms(0.5), beside=ours)
    cpu_ms = 1000 * used / measured.latencies.count
    gathered.add(f"{plan.name}: CPU of all processes", system.name, params, "CPU ms", cpu_ms, beside=ours)


def lose_a_server(hosts: Hosts) -> float:
    """Milliseconds from the loss of a until a write that b's application began after it is committed."""
    lost: list[float] = []
    killer = threading.Timer(HEAD_START + WARM_UP, lambda: lost.append(hosts.lose_first()))
    target = SurvivorTarget(hosts.application("b"), Plan("", "create", 1))
    measured = merged(run_jobs([Closed(target, 1, WARM_UP + OUTAGE, 0)], killer.start))
    killer.join()
    return 1000 * min(ended - lost[0] for begun, ended in measured.records if begun >= lost[0])


@dataclasses.dataclass(frozen=True)
class SurvivorTarget(TransactionTarget):
    def connect(self) -> Client:
        self.set_up()
        return Survivor(self.plan)


class Survivor(TransactionClient):
    """Writes on, with a new connection after an error, as Django has it for the next request."""

    def __init__(self, plan: Plan) -> None:
        super().__init__(plan, is_traced=False)
        self._written: list[tuple[float, float]] = []

    def put(self, key: str, value: bytes) -> None:
        begun = clock.monotonic()
        try:
            super().put(key, value)
        except Exception:
            self.close()
            raise
        self._written.append((begun, clock.monotonic()))

    def report(self) -> Measured:
        return Measured(records=self._written)
