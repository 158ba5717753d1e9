"""A TestCase captures few rows, but its statements end as those of any other transaction do."""

import random
import sqlite3
from contextlib import contextmanager

import pytest
from django.db import Error, IntegrityError, OperationalError, transaction

from raftlog.exceptions.database import NotReplicable
from tests.backends.conftest import ALIAS, contents
from tests.seeds import seeds

TABLES = {
    "town": "(id integer PRIMARY KEY, v UNIQUE)",
    "house": "(id integer PRIMARY KEY, v REFERENCES town ON DELETE CASCADE ON UPDATE CASCADE)",
    "tree": "(id integer PRIMARY KEY, v UNIQUE REFERENCES tree ON DELETE SET NULL)",
    "latest": "(id integer PRIMARY KEY, v UNIQUE ON CONFLICT REPLACE REFERENCES latest ON DELETE SET NULL)",
    "checked": "(id integer PRIMARY KEY, v NOT NULL CHECK (v <> 2))",
    "computed": "(id integer PRIMARY KEY, v DEFAULT (CAST(x'ff' AS text)))",
    "watched": "(id integer PRIMARY KEY, v REFERENCES town ON UPDATE CASCADE ON DELETE CASCADE)",
    "hidden": "(id, v, rowid, oid, _rowid_)",
}
TRIGGERS = [
    "CREATE TRIGGER stops BEFORE UPDATE ON watched BEGIN SELECT RAISE(FAIL, 'stopped'); END",
    "CREATE TRIGGER notes AFTER DELETE ON watched BEGIN INSERT INTO plain VALUES (OLD.id, 0); END",
]
VALUES = [*"1234" * 3, "NULL", "'tea'", "CAST(x'ff' AS text)", "x'ff' || ''", "char(55296)", '"char" /**/ (55296)']
CLAUSES = ["", "", "", "OR IGNORE", "OR REPLACE", "OR FAIL", "OR ABORT"]
WRITES = [
    "INSERT {clause} INTO {table} (id, v) VALUES ({key}, {value})",
    "INSERT {clause} INTO {table} (id, v) VALUES ({key}, {key}), (NULL, {value})",
    "INSERT INTO {table} (id) VALUES ({key})",
    "INSERT INTO {table} (id, v) VALUES ({key}, 1) ON CONFLICT (id) DO UPDATE SET v = {value} RETURNING id",
    "INSERT INTO {table} (v) SELECT v FROM broken",
    "UPDATE {clause} {table} SET v = {value} WHERE id >= {key}",
    "UPDATE {clause} {table} SET id = {key} WHERE id = {other_key}",
    "DELETE FROM {table} WHERE id = {key}",
    "DELETE FROM {table} WHERE v = {value};",
]
OTHERS = [
    "SAVEPOINT one",
    "ROLLBACK TO one",
    "UPDATE sqlite_sequence SET seq = 'many'",
    "INSERT INTO parent (rank) VALUES (1)",
    "CREATE TEMP TABLE scratch (n)",
    "DROP TRIGGER stops",
    *TRIGGERS,
]


@contextmanager
def rolled_back(*, is_test_case):
    block = transaction.atomic(using=ALIAS)
    block._from_testcase = is_test_case
    with block:
        yield
        transaction.set_rollback(True, using=ALIAS)


def add_tables(database):
    with transaction.atomic(using=ALIAS):
        for name, definition in TABLES.items():
            if name != "hidden":  # no entry can create it
                database.run(f"CREATE TABLE {name} {definition}")
        database.run("CREATE VIEW broken AS SELECT CAST(x'ff' AS text) AS v")
    for name in ("town", "house", "tree", "latest", "watched"):
        database.run(f"INSERT INTO {name} VALUES (1, 1), (2, 2), (3, 3)")


def generate(generator):
    if generator.random() < 0.1:
        return generator.choice(OTHERS)
    return generator.choice(WRITES).format(
        clause=generator.choice(CLAUSES),
        table=generator.choice(list(TABLES)),
        key=generator.randint(1, 5),
        other_key=generator.randint(1, 5),
        value=generator.choice(VALUES),
    )


def outcome(database, sql):
    try:
        return sql, database.run(sql)
    except Error as error:
        return sql, type(error), str(error)


def run_both_ways(database, statements):
    """Assert that a TestCase gets the same results and rows as another transaction, and return the results."""
    runs = []
    for is_test_case in (True, False):
        with rolled_back(is_test_case=is_test_case):
            database.run(f"CREATE TABLE hidden {TABLES['hidden']}")
            outcomes = [outcome(database, sql) for sql in statements]
            with database.local_transaction.internal():
                runs.append((outcomes, contents(database.connection.connection)))
    assert runs[0] == runs[1]
    return runs[0][0]


def capture_triggers(database):
    return database.run("SELECT name FROM sqlite_temp_master WHERE type = 'trigger'")


@pytest.mark.parametrize("seed", seeds(3))
def test_generated_statements_end_as_in_a_captured_transaction(make_database, seed):
    database, generator = make_database(), random.Random(seed)
    add_tables(database)
    for _ in range(15):
        database.connection.close()  # a new connection has no capture triggers
        run_both_ways(database, [generate(generator) for _ in range(15)])


@pytest.mark.parametrize(
    "statements",
    [
        ["INSERT INTO hidden (id) VALUES (1)"],
        ["INSERT INTO town VALUES (4, CAST(x'ff' AS text))"],
        ["UPDATE town SET v = x'ff' || '' WHERE id = 1"],
        ["INSERT INTO town (v) SELECT v FROM broken"],
        ["INSERT INTO computed (id) VALUES (1)"],
        ["UPDATE OR REPLACE tree SET v = 2 WHERE id = 1"],
        ["UPDATE latest SET v = 2 WHERE id = 1"],
        ["UPDATE town SET id = id WHERE id = 9", TRIGGERS[0], "UPDATE town SET id = 7 WHERE id = 1"],
    ],
)
def test_an_error_that_only_capturing_causes_is_raised(make_database, statements):
    database = make_database()
    add_tables(database)
    database.connection.close()
    assert len(run_both_ways(database, statements)[-1]) == 3


@pytest.mark.parametrize("is_test_case", [True, False])
@pytest.mark.parametrize("sql", ["UPDATE copied SET n = 2", "DELETE FROM copied"])
def test_a_change_of_a_row_that_holds_an_invalid_text_fails(make_database, sql, is_test_case):
    database = make_database()
    with rolled_back(is_test_case=is_test_case):
        database.run("CREATE TABLE copied AS SELECT 1 AS n, CAST(x'ff' AS text) AS v")
        with pytest.raises(OperationalError):
            database.run(sql)


@pytest.mark.parametrize("options", [{}, {"transaction_mode": "IMMEDIATE"}])
def test_ordinary_writes_create_no_triggers_beside_an_unrelated_trigger(make_database, options):
    database = make_database(**options)
    add_tables(database)
    database.run("CREATE TRIGGER unrelated AFTER INSERT ON plain BEGIN SELECT 1; END")
    database.connection.close()
    with rolled_back(is_test_case=True):
        database.run('INSERT INTO "town" ("id", "v") VALUES (%s, %s), (5, 5) RETURNING "town"."id"', 4, 4)
        database.run('UPDATE "town" SET "v" = ("town"."v" + 10) WHERE ("id" IN (1, 2) AND NOT ("v" = 2))')
        assert database.run('DELETE FROM "town" WHERE "id" IN (SELECT max("id") FROM "house")') == 1
        assert capture_triggers(database) == []


def test_a_statement_is_captured_again_after_the_test_case(make_database):
    database = make_database()
    sql = "INSERT INTO parent (rank) VALUES (1)"
    with rolled_back(is_test_case=True):
        database.run(sql)
        with pytest.raises(sqlite3.DatabaseError, match="not authorized"):
            sqlite3.Cursor(database.connection.connection).execute(sql)
    with transaction.atomic(using=ALIAS):
        database.run(sql)
    assert contents(database.replica.connection)["parent"]
    database.assert_equal()


def test_a_replaced_authorizer_is_noticed(make_database):
    database = make_database()
    with rolled_back(is_test_case=True):
        sqlite3.Connection.set_authorizer(database.connection.connection, None)
        with pytest.raises(NotReplicable, match="raftlog captured 0"):
            database.run("INSERT INTO plain VALUES (1, 2)")


def test_a_commit_inside_a_test_case_checks_foreign_keys_and_keeps_the_rows(make_database):
    database = make_database()
    database.log.observers.clear()  # a project's test database has no replica, which would lack these rows
    with rolled_back(is_test_case=True):
        database.run("INSERT INTO child (parent_id) VALUES (1)")
        with pytest.raises(IntegrityError):
            database.run("COMMIT")
        database.run("INSERT INTO parent (id) VALUES (1)")
        database.run("COMMIT")
    assert database.run("SELECT parent_id FROM child") == [(1,)]
    assert database.run("DELETE FROM child") == 1
