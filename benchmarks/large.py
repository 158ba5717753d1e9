"""Migrations and bulk writes on one large table, on Django's stock backend and then on three nodes.

    python -m benchmarks --only large [--rows N] [--engines sqlite3,postgresql] [--steps NAME,…]

The application runs on host a, while one on host b writes to another table. The *cost* of a step is the CPU time of the
application and of node c, with their database processes, until every node has applied it. PostgreSQL must run on this
machine, where PGHOST and PGUSER say (by default 127.0.0.1 and postgres).
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from benchmarks.cases import Row, Run, case, not_measured
from benchmarks.goals import COST_RATIOS, INSTANT
from benchmarks.nodes import SETTINGS
from benchmarks.usage import cpu_seconds
from raftlog.testing.processes import ProcessCluster

STEPS: Final = (*INSTANT, *COST_RATIOS)
TIMEOUT: Final = 7200.0  # seconds
STOCK_TIMEOUT: Final = 5  # seconds that Django's SQLite backend waits for the write lock
SAMPLE_INTERVAL: Final = 0.1  # seconds
IDLE_SECONDS: Final = 30.0
# An idle node spends most on heartbeats, so it is measured with the default settings and with slower ones.
IDLE_OPTIONS: Final = {
    "idle": {},
    "idle, two heartbeats a second": {"HEARTBEAT_INTERVAL": 0.5, "ELECTION_TIMEOUT": 2.5},
}
MEASURED: Final = "measured"  # the application's name in pg_stat_activity
SERVER: Final = {"HOST": os.environ.get("PGHOST", "127.0.0.1"), "USER": os.environ.get("PGUSER", "postgres")}


class StepFailed(Exception):
    """The application has raised an error."""


class Client:
    """A process of large_client.py. Leaving its `with` block ends it."""

    def __init__(self, environment: dict[str, str]) -> None:
        command = [sys.executable, "-m", "benchmarks.large_client"]
        self.process: Any = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.process.kill()
        self.process.communicate()

    def call(self, *arguments: Any) -> Any:
        self.process.stdin.write(json.dumps(arguments).encode() + b"\n")
        self.process.stdin.flush()
        result, error = json.loads(self.process.stdout.readline() or '[null, "the application has ended"]')
        if error:
            raise StepFailed(error)
        return result


class Site:
    """The databases of hosts a, b and c. Until replicate(), all applications use that of a through a stock backend."""

    def __init__(self, stack: ExitStack, directory: Path, engine: str, rows: int, options: Any = None) -> None:
        self.engine, self.is_replicated = engine, False
        self.cluster = ProcessCluster(3, directory, settings_module=SETTINGS, options=options)
        self._prefix = f"raftlog_bench_{os.getpid()}_"
        self._server: Any = stack.enter_context(self._databases()) if engine == "postgresql" else None
        stack.enter_context(self.cluster)
        self.cluster["a"].directory.mkdir(parents=True)
        with self.client("a") as client:
            client.call("create", rows)

    @contextmanager
    def _databases(self) -> Iterator[Any]:
        import psycopg

        with psycopg.connect(host=SERVER["HOST"], user=SERVER["USER"], dbname="postgres", autocommit=True) as server:
            try:
                for host in "abc":
                    server.execute(f"CREATE DATABASE {self._prefix}{host}")
                yield server
            finally:
                for host in "abc":
                    server.execute(f"DROP DATABASE IF EXISTS {self._prefix}{host} WITH (FORCE)")

    def _database(self, host: str, **options: Any) -> dict[str, str]:
        database: dict[str, Any] = {
            "ENGINE": f"{'raftlog' if self.is_replicated else 'django.db'}.backends.{self.engine}"
        }
        database |= {"NAME": self._prefix + host, **SERVER} if self._server else {"OPTIONS": options}
        return {"RAFTLOG_BENCH_DATABASE": json.dumps(database)}

    def client(self, host: str) -> Client:
        """Start an application. On SQLite, that of host b waits five times as long for the write lock as on stock."""
        timeout = STOCK_TIMEOUT * (5 if self.is_replicated and host == "b" else 1)
        node = self.cluster[host if self.is_replicated else "a"]
        name = {"PGAPPNAME": MEASURED if host == "a" else "other"}
        return Client(node.environment | self._database(node.node_id, timeout=timeout) | name)

    def replicate(self) -> None:
        self.is_replicated = True
        for node in self.cluster:
            node.environment |= self._database(node.node_id)
        self.cluster["a"].manage("raft", "init", "--adopt", "--noinput", timeout=TIMEOUT)
        self.cluster.start()
        self.cluster.wait_for_leader(TIMEOUT)
        self.cluster["a"].manage("raft", "add", "--timeout", str(TIMEOUT), timeout=TIMEOUT)
        self.settle()

    def settle(self) -> None:
        if self.is_replicated:
            self.cluster.wait_all_applied(TIMEOUT)

    def wait_for_scans(self) -> None:
        """Wait until no node reads its tables in the background, as each does when it has started."""

        def have_ended(statuses: dict[str, Any]) -> bool:
            threads = [status and status["threads"][f"raftlog-{host}-scan"] for host, status in statuses.items()]
            return all(thread and thread["doing"].startswith("waiting") for thread in threads)

        if self.is_replicated:
            time.sleep(2.0)  # a scan begins within a second
            self.cluster.wait_for(have_ended, TIMEOUT, "the scans have ended")

    def backends(self) -> dict[int, str]:
        """PostgreSQL process -> MEASURED or the host whose database it serves. Autovacuum is left out."""
        sql = (
            "SELECT pid, application_name, datname FROM pg_stat_activity WHERE starts_with(datname, %s) "
            "AND backend_type IN ('client backend', 'parallel worker')"
        )
        found = self._server.execute(sql, [self._prefix]) if self._server else ()
        return {pid: MEASURED if name == MEASURED else database[-1] for pid, name, database in found}


def _memory(pid: int, field: str) -> float:
    """Return a field of /proc/PID/status in MB. Raises OSError, or IndexError if the process is ending."""
    return int(Path(f"/proc/{pid}/status").read_text().split(f"{field}:")[1].split()[0]) * 1024 / 1e6


class Usage:
    """The CPU seconds of each owner (MEASURED or a host) within a `with` block, and the most that a process grew.

    PostgreSQL's processes come and go, so they are sampled. Their shared buffers do not count as growth.
    """

    def __init__(self, site: Site, application: int | None = None) -> None:
        self._site = site
        nodes = {node.pid: node.node_id for node in site.cluster if node.pid}
        self._own = nodes | ({application: MEASURED} if application else {})
        self._last: dict[int, tuple[float, float]] = {}  # process -> its CPU seconds, and its memory at the start
        self.cpu: Counter[str] = Counter()
        self.growth: dict[str, float] = {}
        self._has_ended = threading.Event()
        self._thread = threading.Thread(target=self._main, daemon=True)

    def __enter__(self) -> Usage:
        for pid in self._own:
            Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets VmHWM
        self._sample()
        self.cpu.clear()
        self._thread.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._has_ended.set()
        self._thread.join()
        self._sample()

    def _main(self) -> None:
        while not self._has_ended.wait(SAMPLE_INTERVAL):
            self._sample()

    def _sample(self) -> None:
        for pid, owner in (self._own | self._site.backends()).items():
            with suppress(OSError, IndexError):
                cpu, memory = cpu_seconds(pid), _memory(pid, "VmHWM" if pid in self._own else "RssAnon")
                before, first = self._last.get(pid, (0.0, memory))
                self._last[pid] = cpu, first
                self.cpu[owner] += cpu - before  # type: ignore[assignment]
                self.growth[owner] = max(self.growth.get(owner, 0.0), memory - first)


def measure(site: Site, application: Client, writer: Client, step: str, rows: int) -> Iterator[Row]:
    system, beside = ("raftlog", "stock") if site.is_replicated else ("stock", "")
    params = {"engine": site.engine}

    def row(name: str, unit: str, value: float, note: str = "") -> Row:
        return Row("large", f"{step}: {name}", system, params, unit, [round(value, 3)], beside, note)

    application.call("prepare", step, rows)
    writer.call("begin_writing")
    try:
        with Usage(site, application.process.pid) as usage:
            seconds = application.call("work")
            site.settle()
    except StepFailed as error:
        yield not_measured("large", f"{step}: cost", system, "CPU s", str(error)[:200], params)
        raise
    finally:
        writes = writer.call("end_writing")
    errors = [error for _, error in writes if error]
    yield row("time", "s", seconds, f"{rows:,} rows")
    yield row(
        "cost", "CPU s", max(usage.cpu[MEASURED] + usage.cpu["c"], 0.01), f"application {usage.cpu[MEASURED]:.2f}"
    )
    yield row("growth of the application", "MB", usage.growth[MEASURED])
    if site.is_replicated:
        yield row("growth of a node", "MB", max(usage.growth[host] for host in "abc"))
    longest = max((seconds for seconds, _ in writes), default=0.0)
    note = f"of {len(writes)}; the longest took {longest:.1f} s" + "".join(f"; {error[:120]}" for error in errors[:1])
    yield row("failed writes", "writes", len(errors), note)


def idle(run: Run, engine: str, name: str) -> Row:
    """Measure the busiest of three idle nodes, between two scans."""
    with ExitStack() as stack:
        site = Site(
            stack,
            Path(stack.enter_context(tempfile.TemporaryDirectory(dir=run.directory))),
            engine,
            0,
            IDLE_OPTIONS[name],
        )
        with site.client("a") as client:
            client.call("create_idle")
        site.replicate()
        site.wait_for_scans()
        seconds = run.seconds if run.quick else IDLE_SECONDS
        with Usage(site) as usage:
            time.sleep(seconds)
    share = round(100 * max(usage.cpu.values()) / seconds, 2)
    return Row("large", name, "raftlog", {"engine": engine}, "% of a core", [share], note="busiest node, 300 tables")


@case(
    "large",
    "migrations and bulk writes on a table of --rows rows, beside the stock backend; idle nodes with 300 tables",
    seconds=1500,
    quick_seconds=1500,
    by_default=False,
)
def large(run: Run) -> Iterator[Row]:
    if unknown := set(run.steps) - {*STEPS, "idle"}:
        raise ValueError(f"--steps {', '.join(sorted(unknown))}: there is no such step. Use {', '.join(STEPS)} or idle")
    failures = []
    for engine in run.engines:
        steps = [step for step in STEPS if step in (run.steps or STEPS)]
        steps = [step for step in steps if step != "max_length" or engine == "postgresql"]  # SQLite rewrites the table
        for system in ("stock", "raftlog") if steps else ():
            with ExitStack() as stack:
                run.note(f"{engine}, {system}: making the database")
                directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=run.directory)))
                site = Site(stack, directory, engine, 0 if steps == ["bulk_create"] else run.rows)
                if system == "raftlog":
                    site.replicate()
                application, writer = (stack.enter_context(site.client(host)) for host in "ab")
                for step in steps:
                    run.note(f"{engine}, {system}: {step}")
                    if step == next((each for each in steps if each not in INSTANT), None):
                        site.wait_for_scans()  # later scans are caused by the steps, and count towards their cost
                    try:
                        yield from measure(site, application, writer, step, run.rows)
                    except StepFailed as error:
                        failures.append(f"{step} on {engine}, {system}: {str(error)[:60]!r}")
        if not run.steps or "idle" in run.steps:
            run.note(f"{engine}: idle")
            yield from (idle(run, engine, name) for name in IDLE_OPTIONS)
    if failures:
        raise StepFailed("; ".join(failures))
