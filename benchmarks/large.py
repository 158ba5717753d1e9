"""Migrations and bulk writes on one large table, on Django's stock backend and then on three nodes.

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
from typing import Any, Final, NamedTuple

from benchmarks.nodes import SETTINGS
from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell
from benchmarks.processes import cpu_seconds
from raftlog.testing.processes import ProcessCluster

INSTANT: Final = ("add_null", "drop_index", "max_length")  # steps that must not depend on the size of the table
STEPS: Final = (*INSTANT, "add_index", "rewrite", "update", "delete", "bulk_create")
TIMEOUT: Final = 7200.0  # seconds
STOCK_TIMEOUT: Final = 5  # seconds that Django's SQLite backend waits for the write lock
SAMPLE_INTERVAL: Final = 0.1  # seconds
IDLE_SECONDS: Final = 30.0
# An idle node spends most on heartbeats, so it is measured with the default settings and with slower ones.
IDLE_OPTIONS: Final = {
    "default settings": {},
    "two heartbeats a second": {"HEARTBEAT_INTERVAL": 0.5, "ELECTION_TIMEOUT": 2.5},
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

    def size(self) -> int:
        """Return the bytes of the database of host a."""
        if self._server:
            return int(self._server.execute("SELECT pg_database_size(%s)", [self._prefix + "a"]).fetchone()[0])
        return self.cluster["a"].database.stat().st_size

    def replicate(self) -> None:
        self.adopt()
        self.add_hosts()

    def adopt(self) -> None:
        self.is_replicated = True
        for node in self.cluster:
            node.environment |= self._database(node.node_id)
        self.cluster["a"].manage("raft", "init", "--adopt", "--noinput", timeout=TIMEOUT)
        self.cluster.start()
        self.cluster.wait_for_leader(TIMEOUT)

    def add_hosts(self) -> None:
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


class Result(NamedTuple):
    """One step on one side. The writes are those of the other host."""

    seconds: float
    cost: float
    growth: float  # MB, of the application or of a node, whichever grew most
    longest_write: float
    failed_writes: int


def measure(site: Site, application: Client, writer: Client, step: str, rows: int) -> Result:
    application.call("prepare", step, rows)
    writer.call("begin_writing")
    with Usage(site, application.process.pid) as usage:
        seconds = application.call("work")
        site.settle()
    writes = writer.call("end_writing")
    cost, longest = max(usage.cpu[MEASURED] + usage.cpu["c"], 0.01), max((took for took, _ in writes), default=0.0)
    return Result(seconds, cost, max(usage.growth.values()), longest, sum(bool(error) for _, error in writes))


def run_steps(engine: str, steps: list[str], rows: int, *, is_replicated: bool) -> Iterator[Result]:
    with ExitStack() as stack:
        tell(f"{engine}, {'raftlog' if is_replicated else 'stock'}: creating the database")
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftlog-large-")))
        site = Site(stack, directory, engine, 0 if steps == ["bulk_create"] else rows)
        if is_replicated:
            site.replicate()
        application, writer = (stack.enter_context(site.client(host)) for host in "ab")
        for step in steps:
            tell(step)
            if step == next((each for each in steps if each not in INSTANT), None):
                site.wait_for_scans()  # later scans are caused by the steps, and count towards their cost
            yield measure(site, application, writer, step, rows)


def compare(engine: str, steps: list[str], rows: int) -> None:
    stock, ours = (list(run_steps(engine, steps, rows, is_replicated=each)) for each in (False, True))
    titles = ["Seconds", "CPU seconds", "Memory growth, MB", "Longest other write, s", "Failed other writes"]
    lines = [
        [step, f"{new.cost / old.cost:.1f} ×", *(f"{a:.3g} / {b:.3g}" for a, b in zip(old, new, strict=True))]
        for step, old, new in zip(steps, stock, ours, strict=True)
    ]
    print_table([f"{engine}, {rows:,} rows: stock / raftlog", "Ratio of CPU time", *titles], lines)


def idle(engine: str, options: dict[str, float]) -> list[str]:
    """Return the highest share of a core and the most memory that three idle nodes use between two scans."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftlog-large-")))
        site = Site(stack, directory, engine, 0, options)
        with site.client("a") as client:
            client.call("create_idle")
        site.replicate()
        site.wait_for_scans()
        with Usage(site) as usage:
            time.sleep(IDLE_SECONDS)
        memory = max(_memory(node.pid or 0, "VmRSS") for node in site.cluster)
    return [f"{max(usage.cpu.values()) / IDLE_SECONDS:.1%}", f"{memory:.0f}"]


def main() -> None:
    parser, names = parser_for(__doc__), comma_separated(str)
    parser.add_argument("--rows", type=int, default=1_000_000, help="default: %(default)s")
    parser.add_argument("--engines", type=names, default="sqlite3,postgresql", help="default: %(default)s")
    parser.add_argument("--steps", type=names, default=",".join([*STEPS, "idle"]), help="default: %(default)s")
    options = parser.parse_args()
    if unknown := set(options.steps) - {*STEPS, "idle"}:
        parser.error(f"there is no step named {min(unknown)}; choose from {', '.join(STEPS)} and idle")
    print(describe_machine())
    for engine in options.engines:
        skipped = "max_length" if engine == "sqlite3" else ""  # SQLite rewrites the table for it
        if steps := [step for step in STEPS if step in options.steps and step != skipped]:
            compare(engine, steps, options.rows)
        if "idle" in options.steps:
            shares = [[name, *idle(engine, each)] for name, each in IDLE_OPTIONS.items()]
            print_table([f"{engine}, idle with 300 tables", "Share of a core", "Memory, MB"], shares)


if __name__ == "__main__":
    main()
