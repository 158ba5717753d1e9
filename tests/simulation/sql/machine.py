"""The state machine of a simulated node: the real one, over the database of the node's host."""

import random
import sqlite3
from collections.abc import Callable
from typing import Any, Final

import msgspec
from django.db.utils import Error as DjangoDatabaseError

from raftlog.apply.batch import entries as entries_of
from raftlog.apply.state_machine import DatabaseStateMachine
from raftlog.apply.transactions.table_schema import NODE_LOCAL_TABLES
from raftlog.commands.values.encryption import decrypt
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.raft.server.commands.call_queue import CallQueue
from raftlog.raft.server.ports import Outcome
from tests.simulation.sql.command_worker import CommandWorker, WatchedQueue
lazy from tests.simulation.sql.host import Host
lazy from tests.simulation.sql.workload import SqlWorkload

CHECK_ALL: Final = 0.04  # the share of checks that compare whole databases, and not only raftlog's sums


class FailFastStateMachine(DatabaseStateMachine):
    """Never waits for its database. A simulated database is always available, so an error is a bug."""

    def _wait_for_database(self, error: DjangoDatabaseError, what: str, delay: float) -> None:
        raise error


class SqlMachine:
    """Implements Machine (simulation/workload.py)."""

    def __init__(self, workload: SqlWorkload, host: Host, worker: CommandWorker, rng: random.Random) -> None:
        self.worker = worker
        self.on_entry: Callable[[int, int, bytes], None] = lambda index, term, payload: None
        self._workload = workload
        self._host = host
        self._rng = rng
        self._inner: FailFastStateMachine | None = None  # None while the node is down
        self._applied_batches = 0

    @property
    def last_applied(self) -> int:
        return self._inner.last_applied if self._inner else 0

    @property
    def last_applied_term(self) -> int:
        return self._inner.position()[2] if self._inner else 0

    def when_free(self, action: Callable[[], None]) -> bool:
        return self._host.write_lock.when_free(action)

    def start(self) -> None:
        self._inner = FailFastStateMachine(self._host.alias)

    def apply(self, batch: EntryBatch) -> list[Outcome]:
        assert self._inner is not None
        for entry in entries_of(batch):
            self.on_entry(entry.index, entry.term, entry.payload)
            self._workload.entries[entry.index] = entry
        outcomes = self._inner.apply(batch)
        self._workload.applied(batch, outcomes)
        self._applied_batches += 1
        if self._applied_batches % self._workload.profile.checkpoint_every == 0:
            self._host.checkpoint()
        self._compare()
        return outcomes

    def new_call_queue(self) -> CallQueue:
        return WatchedQueue(self.worker.node)

    def dispatch_calls(self) -> None:
        self.worker.dispatch()

    def _compare(self) -> None:
        index, name = self.last_applied, self._host.alias
        self._workload.compare(index, "what certification remembers", name, versions(self._host.reader))
        if self._rng.random() < CHECK_ALL:
            self.compare_all()

    def compare_all(self) -> None:
        self._workload.compare(self.last_applied, "contents", self._host.alias, contents(self._host.reader))

    def kill(self) -> None:
        if self._inner is not None:
            self._inner.close()
            self._inner = None
        self._host.node_ended()

    def lose_power(self, rng: random.Random) -> None:
        self.kill()
        self._host.lose_power(rng)


def contents(connection: sqlite3.Connection) -> dict[str, Any]:
    """The schema and the rows of all tables, also raftlog's and SQLite's own, to compare databases.

    Tables that each node keeps for itself are left out.
    """
    schema = connection.execute("SELECT type, name, sql FROM main.sqlite_master ORDER BY 1, 2").fetchall()
    found: dict[str, Any] = {"": schema}
    for kind, name, _ in schema:
        if kind == "table" and name not in NODE_LOCAL_TABLES:
            found[name] = rows_of(connection, name)
    return found


def rows_of(connection: sqlite3.Connection, table: str) -> list[str]:
    rows = connection.execute(f'SELECT * FROM main."{table}"').fetchall()
    if table == "raftlog_idempotencykey":  # a result's nonce is random
        rows = [(*others, decrypt(result)) for *others, result in rows]
    return sorted(map(repr, rows))


def versions(connection: sqlite3.Connection) -> dict[str, Any]:
    """raftlog's tables of sums. They are small, and differ if the contents differ."""
    tables = ("raftlog_tables", "raftlog_appliedindex", "raftlog_clientsession")
    found: dict[str, Any] = {table: rows_of(connection, table) for table in tables}
    if connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'sqlite_sequence'").fetchall():
        found["sqlite_sequence"] = rows_of(connection, "sqlite_sequence")
    return found


def difference(one: dict[str, Any], other: dict[str, Any]) -> str:
    """The first few differences, in words."""
    found = []
    for name in sorted(one.keys() | other.keys()):
        left, right = one.get(name, []), other.get(name, [])
        if left != right:
            only_left = [row for row in left if row not in right][:3]
            only_right = [row for row in right if row not in left][:3]
            found.append(f"{name or 'schema'}: {only_left} against {only_right}")
    return "; ".join(found[:3])


def describe_outcome(outcome: Outcome) -> str:
    status = ("applied", "failed", "refused", "not proposed", "unknown")[outcome.status]
    return f"{status} at {outcome.index}, {msgspec.msgpack.decode(decrypt(outcome.result))}"
