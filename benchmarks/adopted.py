"""A site that begins on the stock backend, and whose database a cluster of three then adopts.

PostgreSQL must run on this machine, where PGHOST and PGUSER say (by default 127.0.0.1 and postgres).
"""

import json
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

from benchmarks.large.remote import Client
from benchmarks.nodes import SETTINGS
from raftlog.testing.processes import ProcessCluster

TIMEOUT: Final = 7200.0  # seconds
SERVER: Final = {"HOST": os.environ.get("PGHOST", "127.0.0.1"), "USER": os.environ.get("PGUSER", "postgres")}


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
            client.call("create")
            client.call("fill", rows)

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

    def _database(self, host: str) -> dict[str, str]:
        database: dict[str, Any] = {
            "ENGINE": f"{'raftlog' if self.is_replicated else 'django.db'}.backends.{self.engine}"
        }
        database |= {"NAME": self._prefix + host, **SERVER} if self._server else {}
        return {"RAFTLOG_BENCH_DATABASE": json.dumps(database)}

    def client(self, host: str) -> Client:
        node = self.cluster[host if self.is_replicated else "a"]
        return Client(node.environment | self._database(node.node_id))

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

    def server_pids(self, host: str) -> list[int]:
        """Return the PostgreSQL processes that serve a host's database, without autovacuum."""
        sql = "SELECT pid FROM pg_stat_activity WHERE datname = %s AND backend_type = 'client backend'"
        return [pid for (pid,) in self._server.execute(sql, [self._prefix + host])] if self._server else []
