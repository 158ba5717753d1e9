"""A replicated database for a test: a file, a log that applies at once, and a replica with the same entries."""

import sqlite3
import tempfile
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pytest
from django.db import connections
from django.db.backends.sqlite3._functions import register

from raftlog.apply.transactions.results import ApplyStatus
from raftlog.backends.sqlite3.apply.applier import TransactionApplier
from raftlog.backends.sqlite3.inspection.virtual_contents import read_virtual_table
from raftlog.backends.sqlite3.schema.table_schema import Schema
from raftlog.client.node_log import use_log
from raftlog.client.transaction_log import InlineLog

ALIAS = "replicated"

SCHEMA = """
CREATE TABLE parent (id integer PRIMARY KEY AUTOINCREMENT, name varchar(50) UNIQUE, rank integer);
CREATE TABLE child (
    id integer PRIMARY KEY AUTOINCREMENT,
    parent_id integer REFERENCES parent (id) DEFERRABLE INITIALLY DEFERRED,
    note text
);
CREATE INDEX child_parent ON child (parent_id);
CREATE TABLE plain (a, b);
CREATE TABLE pair (x integer, y text, v real, PRIMARY KEY (x, y)) WITHOUT ROWID;
CREATE TABLE worded (word text NOT NULL PRIMARY KEY, n integer);
"""


class Template(NamedTuple):
    """A Database after SCHEMA."""

    file: bytes
    replica: bytes
    entries: list[tuple[int, bytes]]


class Replica:
    """A second database that applies the entries of the log, as a node does that did not run the transactions."""

    def __init__(self) -> None:
        self.connection = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
        register(self.connection)
        self.applier = TransactionApplier(self.connection)
        self.applier.make_tables()
        self.entries: list[tuple[int, bytes]] = []

    def restore(self, template: Template) -> None:
        self.connection.deserialize(template.replica)
        self.applier = TransactionApplier(self.connection)
        self.entries[:] = template.entries

    def take(self, index, body, apply_result) -> None:
        assert self.applier.apply_and_commit(index, body).result == apply_result
        self.entries.append((index, body))

    def close(self) -> None:
        self.connection.close()


def contents(raw: sqlite3.Connection) -> dict[str, list]:
    """Every table (raftlog's and SQLite's too) and the schema itself, comparable between databases.

    Modules may store the same content in different ways, so virtual tables are asked for it.
    """
    cursor = raw.cursor(sqlite3.Cursor)
    found = {"": cursor.execute("SELECT type, name, sql FROM main.sqlite_master ORDER BY 1, 2").fetchall()}
    virtual_tables = Schema(raw).virtual_tables
    for name in virtual_tables.modules:
        found[name] = sorted(read_virtual_table(cursor.execute, virtual_tables, name), key=repr)
    for kind, name, _ in found[""]:
        if kind == "table" and name not in virtual_tables:
            info = cursor.execute(f'PRAGMA main.table_xinfo("{name}")').fetchall()
            columns = ", ".join(f'+"{row[1]}", typeof("{row[1]}")' for row in info)
            rows = cursor.execute(f'SELECT {columns} FROM main."{name}"').fetchall()
            found[name] = sorted(rows, key=repr)
    return found


class Database:
    """The connection under test, with a replica that applies its entries. One thread uses both."""

    def __init__(self, path, **options) -> None:
        self.log = InlineLog()
        use_log(ALIAS, self.log)
        self.replica = Replica()
        self.log.observers.append(self.replica.take)
        options.setdefault("init_command", "PRAGMA synchronous = OFF")
        connections.databases[ALIAS] = {**connections.databases["default"], "NAME": str(path), "OPTIONS": options}
        connections.databases[ALIAS] |= {"ENGINE": "raftlog.backends.sqlite3"}
        self.connection = connections[ALIAS]

    @property
    def local_transaction(self):
        self.connection.ensure_connection()
        return self.connection.local_transaction

    @property
    def entries(self) -> int:
        return len(self.replica.entries)

    def run(self, sql, *params):
        with self.connection.cursor() as cursor:
            cursor.execute(sql, params or None)
            return cursor.fetchall() if cursor.description else cursor.rowcount

    def script(self, sql) -> None:
        with self.connection.cursor() as cursor:
            cursor.executescript(sql)

    def assert_equal(self) -> None:
        local = self.local_transaction
        with local.internal():
            assert contents(self.connection.connection) == contents(self.replica.connection)
            scanned = local.applier.versions.tables()
        self.assert_fingerprints(scanned)

    def assert_fingerprints(self, versions) -> None:
        from raftlog.apply.transactions.fingerprint import EMPTY
        from tests.backends.sqlite3.fingerprints import scan

        schema = self.replica.applier.schema
        schema.refresh()
        kept = {name: found.fingerprint for name, found in versions.items() if found.fingerprint != EMPTY}
        scanned = scan(self.replica.connection, schema)
        scanned |= {name: found.fingerprint for name, found in versions.items() if found.unhashed}  # a partial sum
        assert kept == {name: fingerprint for name, fingerprint in scanned.items() if fingerprint != EMPTY}

    def close(self) -> None:
        self.connection.close()
        self.replica.close()
        del connections[ALIAS]
        del connections.databases[ALIAS]


@pytest.fixture(autouse=True)
def no_pause_by_chance(monkeypatch):
    """On a busy machine, any transaction can be slow enough to be paused. test_pause.py sets its own limit."""
    monkeypatch.setattr("raftlog.backends.sqlite3.optimistic.hold_limit.HOLD_LIMIT", 600.0)
    monkeypatch.setattr("raftlog.backends.sqlite3.optimistic.hold_limit.IDLE_LIMIT", 600.0)


@cache
def database_with_schema() -> Template:
    """Running SCHEMA takes longer than most tests, so they start from a copy of its result."""
    with tempfile.TemporaryDirectory() as directory:
        database = Database(Path(directory, "db.sqlite3"))
        database.script(SCHEMA)
        file = sqlite3.Connection.serialize(database.connection.connection)
        template = Template(file, database.replica.connection.serialize(), database.replica.entries)
        database.close()
    return template


@pytest.fixture
def make_database(tmp_path, django_db_blocker):
    made = []

    def make(name="db.sqlite3", **options) -> Database:
        is_plain_file = "memory" not in name and not options
        if is_plain_file:
            (tmp_path / name).write_bytes(template.file)
        database = Database(name if "memory" in name else tmp_path / name, **options)
        made.append(database)
        if is_plain_file:
            database.replica.restore(template)
            database.connection.ensure_connection()
        else:
            database.script(SCHEMA)
        return database

    with django_db_blocker.unblock():
        template = database_with_schema()
        yield make
        for database in made:
            database.close()


@pytest.fixture(params=["file", pytest.param("memory", marks=pytest.mark.slow)])
def database(request, make_database):
    return make_database("db.sqlite3" if request.param == "file" else ":memory:")


__all__ = ["ApplyStatus"]


def end_with(port, index):
    """Write the versions of a transaction of apply, as a node does after its last entry."""
    with port._transaction.internal():
        port._transaction.applier.versions.write(port.close_versions(index))
