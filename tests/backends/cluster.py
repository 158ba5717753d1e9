"""Several SQLite hosts in one process, for tests of the backend: each applies one shared log at its own pace."""

import sqlite3

from django.db import connections
from django.db.backends.sqlite3._functions import register

from raftlog.apply.transactions.results import ApplyResult
from raftlog.backends.sqlite3.apply.applier import TransactionApplier
from raftlog.client.node_log import use_log
from raftlog.raft.coordinator.messages import AllocatedKeys
from tests.backends.conftest import contents


class Host:
    """One node and its application: `is_inline` False, as with a real node, which applies on its own
    connection."""

    is_inline = False
    timeout = 10.0

    def __init__(self, cluster: SQLiteBackendCluster, name: str, path, **options) -> None:
        self.cluster = cluster
        self.name = name
        use_log(name, self)
        options = {"init_command": "PRAGMA synchronous = OFF", **options}
        connections.databases[name] = {**connections.databases["default"], "NAME": str(path), "OPTIONS": options}
        connections.databases[name] |= {"ENGINE": "raftlog.backends.sqlite3"}
        self.connection = connections[name]
        self.raw = sqlite3.connect(path, isolation_level=None)
        register(self.raw)
        self.raw.execute("PRAGMA journal_mode = WAL")
        self.raw.execute("PRAGMA synchronous = OFF")
        self.applier = TransactionApplier(self.raw)
        self.applier.make_tables()
        self.last_report = None  # the ApplyReport of the last entry that this host has applied
        self.apply_results: list[ApplyResult] = []  # of the entries that this host has applied; catch_up() adds to them

    def commit(self, write_set, body, applier=None, lock=None) -> ApplyResult:
        self.cluster.entries.append(body)
        return self.catch_up()

    def require_space(self, log, database):
        """These hosts have room for anything."""

    def take_write_lock(self, user, timeout, *, is_schema_lock):
        """Locks nothing, because these tests are about conflicts."""

    @property
    def holds_locks(self) -> bool:
        """Applying here would wait for the transaction that is open."""
        return self.connection.local_transaction.write_lock.held

    def allocate_keys(self, key_request) -> AllocatedKeys:
        first = max(key_request.counter, self.cluster.sequences.get(key_request.table, 0)) + 1
        self.cluster.sequences[key_request.table] = first + key_request.count - 1
        return AllocatedKeys(first, self.cluster.term)

    def read_lease(self) -> None:
        return None

    def confirm_reads(self, max_age: float) -> None:
        """The test decides how far this host lags."""

    def read_index(self) -> int:
        """Unlike a lease, this cannot be wrong."""
        if self.cluster.entries:
            self.catch_up()
        return len(self.cluster.entries)

    def catch_up(self, upto: int | None = None) -> ApplyResult:
        for index in range(len(self.apply_results) + 1, (len(self.cluster.entries) if upto is None else upto) + 1):
            self.last_report = self.applier.apply_and_commit(index, self.cluster.entries[index - 1])
            self.apply_results.append(self.last_report.result)
        return self.apply_results[-1]

    def run(self, sql, *params):
        with self.connection.cursor() as cursor:
            cursor.execute(sql, params or None)
            return cursor.fetchall() if cursor.description else cursor.rowcount

    def script(self, sql) -> None:
        with self.connection.cursor() as cursor:
            cursor.executescript(sql)

    def close(self) -> None:
        self.connection.close()
        self.raw.close()
        del connections[self.name]
        del connections.databases[self.name]


class SQLiteBackendCluster:
    """The shared log and its hosts. assert_equal() lets all hosts catch up, and compares them."""

    def __init__(self, directory, count: int, **options) -> None:
        self.entries: list[bytes] = []  # the log: a host appends to it when it commits
        self.sequences: dict[str, int] = {}  # the last key that was allocated for each table in `term`
        self.term = 1
        self.hosts = [
            Host(self, f"host{number}", directory / f"{number}.sqlite3", **options) for number in range(count)
        ]

    def elect(self) -> None:
        self.sequences, self.term = {}, self.term + 1

    def assert_equal(self) -> None:
        first, *others = self.hosts
        first.catch_up()
        for host in others:
            host.catch_up()
            assert host.apply_results == first.apply_results
            assert contents(host.raw) == contents(first.raw)

    def close(self) -> None:
        for host in self.hosts:
            host.close()
