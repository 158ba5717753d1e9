"""Short scripts of the kinds in which SQLite's own tests (tests/sqlite_suite) have found differences."""

import sqlite3
from contextlib import closing

import pytest
from django.db import IntegrityError

from raftlog.exceptions.database import NotReplicable
from tests.backends.conftest import contents

DEFERRED = "DEFERRABLE INITIALLY DEFERRED"
SCRIPTS = {
    "a rejected commit stays open": f"""
        CREATE TABLE town (id integer PRIMARY KEY)
        CREATE TABLE house (town REFERENCES town {DEFERRED})
        BEGIN
        INSERT INTO house VALUES (3)
        COMMIT
        INSERT INTO town VALUES (3)
        COMMIT""",
    "a text key keeps its zeros beside numeric children": f"""
        CREATE TABLE agent (code text PRIMARY KEY)
        CREATE TABLE task (agent integer REFERENCES agent {DEFERRED})
        CREATE INDEX task_agent ON task (agent)
        INSERT INTO agent VALUES ('001'), ('002')
        BEGIN
        INSERT INTO task VALUES (5)
        INSERT INTO agent VALUES ('007')
        UPDATE agent SET code = '5' WHERE code = '001'
        DELETE FROM agent WHERE code = '002'
        COMMIT""",
    "a reference has the collation of its parent": f"""
        CREATE TABLE exact (name text PRIMARY KEY)
        CREATE TABLE loose (name text COLLATE nocase PRIMARY KEY)
        CREATE TABLE uses (exact text COLLATE nocase REFERENCES exact, loose REFERENCES loose {DEFERRED})
        INSERT INTO exact VALUES ('tea'), ('TEA')
        INSERT INTO loose VALUES ('TEA')
        INSERT INTO uses VALUES ('tea', 'tea')
        DELETE FROM exact WHERE name = 'TEA'
        BEGIN
        DELETE FROM loose
        COMMIT
        ROLLBACK""",
    "a trigger that fails keeps the earlier rows": """
        CREATE TABLE reading (n)
        CREATE TABLE attempt (n)
        CREATE TRIGGER noted BEFORE INSERT ON reading BEGIN INSERT INTO attempt VALUES (NEW.n); {} END
        INSERT INTO reading VALUES (1), (-1), (2)
        INSERT INTO reading VALUES (-2)
        BEGIN
        INSERT INTO reading VALUES (3), (0)
        INSERT INTO reading VALUES (4), (-3)
        COMMIT""".format(
        "SELECT RAISE(FAIL, 'negative') WHERE NEW.n < 0; SELECT RAISE(ABORT, 'zero') WHERE NEW.n = 0;"
    ),
    "foreign keys are deferred before the transaction": """
        CREATE TABLE town (id integer PRIMARY KEY)
        CREATE TABLE house (town REFERENCES town)
        PRAGMA defer_foreign_keys = ON
        BEGIN
        INSERT INTO house VALUES (3)
        INSERT INTO town VALUES (3)
        COMMIT
        INSERT INTO house VALUES (4)""",
    "rows and schema change together": f"""
        CREATE TABLE town (id integer PRIMARY KEY)
        CREATE TABLE house (town REFERENCES town ON UPDATE CASCADE)
        CREATE TABLE ruin (town REFERENCES town {DEFERRED})
        BEGIN
        INSERT INTO town VALUES (1)
        INSERT INTO house VALUES (1)
        UPDATE town SET id = 2
        INSERT INTO ruin VALUES (9)
        DROP TABLE ruin
        COMMIT""",
    "an unknown savepoint is named as it was written": """
        BEGIN
        SAVEPOINT Mixed
        RELEASE mIXED
        RELEASE Mixed
        COMMIT""",
}


def outcome(raw, sql):
    try:
        found = raw.execute(sql).fetchall()
    except (sqlite3.Error, IntegrityError) as error:
        found = type(error).__name__, str(error).partition("failed: ")[0].removesuffix("failed")
    return sql, found, raw.in_transaction


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_ends_as_on_sqlite(make_database, name):
    database = make_database()
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as stock:
        stock.execute("PRAGMA foreign_keys = ON")
        for sql in SCRIPTS[name].strip().splitlines():
            assert outcome(database.connection.connection, sql) == outcome(stock, sql)
        database.assert_equal()
        ours = contents(database.replica.connection)
        assert all(ours[table] == rows for table, rows in contents(stock).items() if table)


@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE sqlite_sequence SET seq = 'many'",
        "UPDATE sqlite_sequence SET seq = 1.5",
        "UPDATE sqlite_sequence SET name = NULL",
        "INSERT INTO sqlite_sequence VALUES ('parent', 7)",
        "CREATE TABLE temp.scratch (n)",
        "CREATE VIEW temp.scratch AS SELECT 1",
        "CREATE VIRTUAL TABLE temp.scratch USING fts5(text)",
        "CREATE TRIGGER temp.scratch AFTER INSERT ON plain BEGIN SELECT 1; END",
    ],
)
def test_a_refused_statement_changes_nothing_and_its_transaction_continues(make_database, sql):
    database = make_database()
    database.run("BEGIN")
    database.run("INSERT INTO parent (name) VALUES ('kept')")
    with pytest.raises(NotReplicable):
        database.run(sql)
    assert database.run("SELECT * FROM sqlite_sequence") == [("parent", 1)]
    database.run("COMMIT")
    assert database.run("SELECT name FROM parent") == [("kept",)]
    database.assert_equal()
