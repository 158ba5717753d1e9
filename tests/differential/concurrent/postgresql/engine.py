"""Plays a program on one stock database and on three hosts in lockstep, and compares what each client sees.

Only one client at a time waits without a limit, because PostgreSQL does not promise an order among several. Any other
gets a lock timeout, or is the victim of the deadlock that it closes.
"""

import json
import os
import secrets
import select
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, Final

from tests.backends.postgresql import connect
from tests.differential.concurrent.play import LONGEST, POLL, Hang
from tests.differential.concurrent.postgresql import programs
from tests.differential.concurrent.postgresql.programs import CLIENTS
from tests.differential.concurrent.run import Story
from tests.differential.steps import Step
from tests.processes.postgresql_databases import cluster_of, node_databases, recreate_database

WAITS: Final = "waits"
# The kind of a difference that docs/compatibility.md lists.
# tests/backends/postgresql/transaction/test_commit.py has one of each.
DOCUMENTED: Final = "documented"
CANNOT_PREPARE: Final = "NotReplicable 0A000"
TIMED_OUT: Final = "OperationalError 55P03"
# A client has one name on both of its sessions. A prepared transaction belongs to no client, and ends by itself.
_WAITING: Final = """
SELECT waiter.application_name FROM pg_stat_activity waiter, pg_stat_activity holder
WHERE waiter.application_name = ANY(%(names)s) AND holder.application_name = ANY(%(names)s)
    AND holder.application_name <> waiter.application_name AND waiter.wait_event_type = 'Lock'
    AND holder.pid = ANY(pg_blocking_pids(waiter.pid))"""
_NO_TIMEOUTS: Final = "SET lock_timeout = 0; SET deadlock_timeout = '1h'"
_DETECTING: Final = "SET lock_timeout = 0; SET deadlock_timeout = 5"
_SHORT_TIMEOUTS: Final = "SET lock_timeout = 150; SET deadlock_timeout = 5"


class Client:
    """A process of client.py."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        command = [sys.executable, "-m", f"{__package__}.client"]
        self.name = f"client-{secrets.token_hex(8)}"
        environment = {**environment, "PGAPPNAME": self.name}
        self._process = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def send(self, sql: str, limits: str = "") -> None:
        self._process.stdin.write(json.dumps([sql, limits]).encode() + b"\n")
        self._process.stdin.flush()

    def poll(self, seconds: float) -> str | None:
        if not select.select([self._process.stdout], [], [], seconds)[0]:
            return None
        return self._process.stdout.readline().decode().strip()

    def run(self, sql: str) -> str:
        self.send(sql)
        if (answer := self.poll(2 * LONGEST)) is None:
            raise Hang(f"{sql} hangs")
        return answer

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()


class Side:
    """The clients of one database or cluster. `admin` is connected to the server that runs their transactions."""

    def __init__(self, clients: list[Client], admin: Any) -> None:
        self.clients = clients
        self._admin = admin
        for client in clients:
            client.run("SELECT 1")

    def _waits(self, client: Client) -> bool:
        return (client.name,) in self._admin.execute(_WAITING, {"names": [each.name for each in self.clients]})

    def outcome(self, number: int, *, may_wait: bool) -> str:
        client, deadline = self.clients[number], time.monotonic() + LONGEST
        while (answer := client.poll(5 * POLL)) is None:
            if may_wait and self._waits(client):
                return WAITS
            if time.monotonic() > deadline:
                return WAITS if self._waits(client) else "hangs"
        return answer


class Run:
    """One program on both sides."""

    def __init__(self, stock: Side, raftlog: Side) -> None:
        self._stock, self._raftlog = stock, raftlog
        self.lines: list[str] = []
        self.differs = self.is_documented = False
        self._depths = [0] * len(CLIENTS)  # of each client's transaction and savepoints
        self._begins: dict[int, str] = dict.fromkeys(range(len(CLIENTS)), "")  # each client's last BEGIN
        self._failed: set[int] = set()  # clients whose innermost block is aborted
        self._waiter: tuple[int, str] | None = None  # a client and its statement

    def take(self, step: Step) -> None:
        """Run a step unless it does not fit."""
        number, depth = step.host, self._depths[step.host]
        if self.differs or (self._waiter and self._waiter[0] == number):
            return
        if step.kind in ("commit", "rollback") or number in self._failed:
            if depth:
                self._end_block(number, commits=step.kind == "commit" and number not in self._failed)
        elif step.kind == "begin":
            self._depths[number] += 1
            if not depth:
                self._begins[number] = step.text
            self._send(number, f"SAVEPOINT s{depth + 1}" if depth else step.text, is_plain=True)
        elif depth or step.kind != "inside":
            self._send(number, step.text)

    def _end_block(self, number: int, *, commits: bool) -> None:
        depth = self._depths[number]
        self._depths[number] -= 1
        self._failed.discard(number)
        if depth == 1:
            self._send(number, "COMMIT" if commits else "ROLLBACK", is_plain=not commits)
        else:
            undo = "" if commits else f"ROLLBACK TO s{depth}; "
            self._send(number, f"{undo}RELEASE s{depth}", is_plain=True)

    def _send(self, number: int, sql: str, *, is_plain: bool = False) -> None:
        waiter, may_wait = self._waiter, not self._waiter
        limits = "" if is_plain else _NO_TIMEOUTS if may_wait else _SHORT_TIMEOUTS
        self._stock.clients[number].send(sql, limits)
        expected = self._stock.outcome(number, may_wait=may_wait)
        if limits == _SHORT_TIMEOUTS and expected != TIMED_OUT:  # a slow machine must not cause a timeout
            limits = _DETECTING
        self._raftlog.clients[number].send(sql, limits)
        self.lines.append(f"{CLIENTS[number]}: {sql}")
        self._compare(number, sql, expected)
        if self.differs:
            self.is_documented = self.lines[-1].endswith(CANNOT_PREPARE) and "SERIALIZABLE" in self._begins[number]
        elif waiter:
            self._waiter = None
            self._compare(*waiter, self._stock.outcome(waiter[0], may_wait=True))
            has_rolled_back = sql.startswith("ROLLBACK TO") or (number in self._failed and self._depths[number] > 1)
            self.is_documented = self.differs and has_rolled_back and self.lines[-1].endswith(WAITS)

    def _compare(self, number: int, sql: str, expected: str) -> None:
        found = self._raftlog.outcome(number, may_wait=expected == WAITS)
        if found != expected:
            self.differs = True
            self.lines += [f"    stock:   {CLIENTS[number]} {expected}", f"    raftlog: {CLIENTS[number]} {found}"]
        elif expected != "0":
            self.lines.append(f"    {CLIENTS[number]} {expected}")
        if expected == WAITS:
            self._waiter = number, sql
        elif "Error" in expected and self._depths[number]:
            self._failed.add(number)

    def finish(self) -> None:
        while not self.differs and (self._waiter or any(self._depths)):
            for number in range(len(CLIENTS)):
                self.take(Step("commit", host=number))
                if not self._depths[number]:
                    self.take(Step("code", "SELECT pg_advisory_unlock_all()", host=number))
        for number in range(len(CLIENTS)):
            self.take(Step("code", "SELECT pg_advisory_unlock_all()", host=number))
        rows = ", ".join(f"(SELECT array_agg(t ORDER BY id)::text FROM {table} t)" for table in programs.TABLES)
        for number in range(3):
            self.take(Step("code", f"SELECT {rows}", host=number))


class Engine:
    """Both sides. After a difference, their clients are started again."""

    program = staticmethod(programs.program)

    def __init__(self, cluster: Any, server: Any, stock: dict[str, Any]) -> None:
        self._cluster, self._server, self._stock = cluster, server, stock
        self._admin = connect({**server[0], "NAME": "postgres"})
        self._clients = ExitStack()
        self._sides: list[Side] = []

    def _start(self) -> None:
        stock = {
            **os.environ,
            "DJANGO_SETTINGS_MODULE": f"{__package__}.stock_settings",
            "TEST_POSTGRESQL": json.dumps(self._stock),
        }
        environments = [[stock] * len(CLIENTS), [self._cluster[host].environment for host in "abcb"]]
        clients = [[self._clients.enter_context(closing(Client(each))) for each in side] for side in environments]
        self._sides = [Side(each, self._admin) for each in clients]
        for side in self._sides:
            if side.clients[0].run("SELECT to_regclass('account') IS NULL") == "[(True,)]":
                assert side.clients[0].run(programs.SCHEMA) == "0"

    def compare(self, steps: Sequence[Step]) -> Story | None:
        if not self._sides:
            self._start()
        run = Run(*self._sides)
        for side in self._sides:
            assert "Error" not in side.clients[0].run(programs.ROWS)
            if any("altered" in step.text for step in steps):
                assert "Error" not in side.clients[0].run(programs.RECREATE_ALTERED)
        for step in steps:
            run.take(step)
        run.finish()
        if not run.differs:
            return None
        self._clients.close()
        self._sides = []
        return Story(tuple(steps), DOCUMENTED if run.is_documented else "records", "\n".join(run.lines))

    def close(self) -> None:
        self._clients.close()
        self._admin.close()


@contextmanager
def opened() -> Iterator[Engine]:
    with node_databases() as server, tempfile.TemporaryDirectory() as path, ExitStack() as stack:
        stock = {**server[0], "NAME": f"{server[1]}_stock", "OPTIONS": {}}
        recreate_database(server, stock["NAME"])
        admin = stack.enter_context(connect({**server[0], "NAME": "postgres"}))
        stack.callback(admin.execute, f"DROP DATABASE {stock['NAME']} WITH (FORCE)")
        cluster = stack.enter_context(cluster_of(server, Path(path), options={"ELECTION_TIMEOUT": 3.0}))
        cluster.start()
        cluster.wait_for_leader(timeout=120)
        yield stack.enter_context(closing(Engine(cluster, server, stock)))
