"""A write reads only the definitions that concern it, and still finds every foreign key."""

import itertools
import sqlite3
from contextlib import closing

import pytest
from django.db import IntegrityError, transaction

from raftlog.backends.sqlite3 import idle_pool
from raftlog.backends.sqlite3.schema.table_schema import Schema
from tests.backends.cluster import SQLiteBackendCluster

NAMES = ["plain", "MiXed", "two words", 'a"b', "it's", "back`tick", "Ärger", "表", "a*b?", "[c", "%", "references", "1"]
QUOTINGS = [
    lambda name: '"{}"'.format(name.replace('"', '""')),
    lambda name: "'{}'".format(name.replace("'", "''")),
    lambda name: "`{}`".format(name.replace("`", "``")),
    lambda name: f"[{name}]",
]
KEYWORDS = ["REFERENCES ", "references\n", "ReFerences/* a comment */", "REFERENCES -- a comment\n"]


def test_the_keys_to_a_table_are_found_however_they_spell_its_name():
    with closing(sqlite3.connect(":memory:")) as connection:
        expected = {name: set() for name in NAMES}
        for name in NAMES:
            connection.execute(f"CREATE TABLE {QUOTINGS[0](name)} (id integer PRIMARY KEY)")
        for number, (name, quote, keyword) in enumerate(itertools.product(NAMES, QUOTINGS, KEYWORDS)):
            spelled = name.encode().swapcase().decode() if number % 2 else name  # SQLite folds only ASCII
            connection.execute(f"CREATE TABLE child{number} (parent integer {keyword}{quote(spelled)})")
            expected[name].add(f"child{number}")
        connection.execute("CREATE TABLE added (id integer)")
        connection.execute("ALTER TABLE added ADD COLUMN parent integer REFERENCES PLAIN")
        connection.execute("ALTER TABLE plain RENAME TO renamed")
        expected["renamed"] = expected.pop("plain") | {"added"}
        schema = Schema(connection)
        assert {name: {key.table for key in schema.referring_to(name)} for name in expected} == expected


@pytest.fixture
def hosts(tmp_path, django_db_blocker):
    with django_db_blocker.unblock():
        cluster = SQLiteBackendCluster(tmp_path, 2)
        cluster.hosts[0].script(
            "CREATE TABLE item (id integer PRIMARY KEY); CREATE TABLE note (id integer PRIMARY KEY)"
        )
        yield cluster.hosts
        cluster.assert_equal()
        cluster.close()
        idle_pool.close_all()


def add_tables(host, numbers):
    with transaction.atomic(host.name):
        for number in numbers:
            host.run(f"CREATE TABLE t{number} (id integer PRIMARY KEY, parent integer REFERENCES t0 (id))")


def statements_of(host, work):
    """Return what the application's connection and the applier's run, including raftlog's own statements."""
    statements = []
    host.connection.ensure_connection()
    connections = (host.connection.connection, host.raw)
    for connection in connections:
        sqlite3.Connection.set_trace_callback(connection, statements.append)
    work()
    for connection in connections:
        sqlite3.Connection.set_trace_callback(connection, None)
    return statements


def test_the_first_write_after_a_migration_runs_no_statement_for_other_tables(hosts):
    origin, follower = hosts
    counts = []
    for numbers in (range(10), range(10, 20), range(20, 200)):
        add_tables(origin, numbers)
        follower.catch_up()
        writing = statements_of(origin, lambda: origin.run("INSERT INTO item VALUES ((SELECT count(*) FROM item))"))
        counts.append((len(writing), len(statements_of(follower, follower.catch_up))))
    assert counts[2] == counts[1]


def test_a_rollback_to_a_savepoint_keeps_the_schema_and_the_triggers(hosts):
    """As in two classes of TestCase, which roll back each test and then the whole transaction."""
    host = hosts[0]

    def write_and_roll_back():
        with transaction.atomic(host.name):
            host.run("INSERT INTO item VALUES (1)")
            transaction.set_rollback(True, host.name)

    with transaction.atomic(host.name):
        host.run("INSERT INTO note VALUES (1)")
        write_and_roll_back()
        statements = statements_of(host, write_and_roll_back)
        transaction.set_rollback(True, host.name)
    with transaction.atomic(host.name):
        statements += statements_of(host, write_and_roll_back)
    assert not [each for each in statements if "CREATE TEMP TRIGGER" in each or "foreign_key_list" in each]


def test_a_foreign_key_is_checked_after_a_savepoint_has_rolled_back_another_schema(hosts):
    """Both schemas have the same schema_version."""
    host = hosts[0]

    @transaction.atomic(host.name)
    def leave_an_orphan():
        host.run("INSERT INTO item VALUES (1)")
        with transaction.atomic(host.name):
            host.run("CREATE TABLE child (parent integer)")
            host.run("DELETE FROM item")
            transaction.set_rollback(True, host.name)
        host.run("CREATE TABLE child (parent integer REFERENCES item DEFERRABLE INITIALLY DEFERRED)")
        host.run("INSERT INTO child VALUES (1)")
        host.run("DELETE FROM item")

    with pytest.raises(IntegrityError):
        leave_an_orphan()


@pytest.mark.parametrize(
    ("earlier", "later"),
    [
        ("CREATE TABLE thing (id integer PRIMARY KEY)", "CREATE TABLE THING (id integer PRIMARY KEY)"),
        ("CREATE VIRTUAL TABLE thing USING rtree (id, low, high)", "CREATE TABLE thing (id integer PRIMARY KEY)"),
    ],
    ids=["another case", "virtual"],
)
def test_a_row_is_captured_once_after_a_savepoint_has_rolled_back_a_table_of_the_same_name(hosts, earlier, later):
    host = hosts[0]
    host.run(earlier)
    with transaction.atomic(host.name):
        host.run("INSERT INTO thing (id) VALUES (1)")
        with transaction.atomic(host.name):
            host.run("DROP TABLE thing")
            host.run(later)
            host.run("INSERT INTO thing (id) VALUES (2)")
            transaction.set_rollback(True, host.name)
        host.run("INSERT INTO thing (id) VALUES (3)")
    assert host.run("SELECT id FROM thing ORDER BY id") == [(1,), (3,)]


def test_a_connection_that_has_become_read_only_can_roll_back_to_a_savepoint(hosts):
    host = hosts[0]
    with transaction.atomic(host.name):
        with transaction.atomic(host.name):
            host.run("INSERT INTO item VALUES (1)")
            host.run("PRAGMA query_only = ON")
            transaction.set_rollback(True, host.name)
        host.run("PRAGMA query_only = OFF")
        host.run("INSERT INTO item VALUES (2)")
    assert host.run("SELECT id FROM item") == [(2,)]


@pytest.mark.parametrize("is_opened_inside", [False, True], ids=["before the savepoint", "inside it"])
def test_an_unfinished_query_survives_a_rollback_that_undoes_capture_triggers(hosts, is_opened_inside):
    host = hosts[0]
    host.run("CREATE TABLE thing (id integer PRIMARY KEY)")
    with transaction.atomic(host.name), host.connection.cursor() as cursor:
        host.run("INSERT INTO item VALUES (1), (2), (3), (4)")
        if not is_opened_inside:
            cursor.execute("SELECT id FROM item")
        with transaction.atomic(host.name):
            host.run("INSERT INTO thing VALUES (1)")
            if is_opened_inside:
                cursor.execute("SELECT id FROM item")
            else:
                host.run("DELETE FROM item WHERE id = 3")
            transaction.set_rollback(True, host.name)
        assert cursor.fetchall() == [(1,), (2,), (3,), (4,)]
