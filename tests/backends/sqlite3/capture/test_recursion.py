"""A REPLACE has the same effect as on plain SQLite, or is refused before it writes (rule: replace beside triggers)."""

import sqlite3
from contextlib import closing, nullcontext

import pytest
from django.db import transaction

from raftlog.exceptions import NotReplicable
from tests.backends.conftest import ALIAS

in_each_block = pytest.mark.parametrize("block", [nullcontext, transaction.atomic], ids=["autocommit", "atomic"])

TABLES = """
CREATE TABLE badge (id integer PRIMARY KEY, name text UNIQUE, mark integer);
CREATE TABLE latest (id integer PRIMARY KEY ON CONFLICT REPLACE, name text UNIQUE ON /* a */ CONFLICT REPLACE, mark);
CREATE TABLE holder (badge_id REFERENCES badge (id) ON DELETE CASCADE ON UPDATE CASCADE, replacement);
CREATE TABLE event (what NOT NULL ON CONFLICT REPLACE DEFAULT 'none');
CREATE VIEW badges AS SELECT * FROM badge;
CREATE TRIGGER through_view INSTEAD OF INSERT ON badges BEGIN INSERT INTO badge VALUES (NEW.id, NEW.name, 0); END;
INSERT INTO badge VALUES (-1, 'z', 9), (1, 'a', 1), (2, 'b', 2);
INSERT INTO latest SELECT * FROM badge;
INSERT INTO holder VALUES (1, 0);
"""


def trigger(event, body, name="own"):
    return f"CREATE TRIGGER {name} {event} BEGIN {body}; END;"


GONE = trigger("AFTER DELETE ON badge", "INSERT INTO event VALUES (OLD.name)", "gone")
LATEST_GONE = trigger("BEFORE DELETE ON LATEST", "INSERT INTO event VALUES (OLD.name)", "gone")
TOUCH = trigger("AFTER UPDATE ON badge", "UPDATE badge SET mark = mark + 1 WHERE id = NEW.id", "touch")
REPLACE = "REPLACE INTO badge VALUES (3, 'a', 3)"
ADD_EVENT = "INSERT INTO event VALUES (NULL)"

CAPTURED = {
    "the key -1": ("", "REPLACE INTO badge VALUES (-1, 'c', 3)"),
    "the key -1, by a constraint": ("", "INSERT INTO latest VALUES (-1, 'c', 3)"),
    "a BEFORE trigger updates its table": (
        trigger("BEFORE INSERT ON latest", "UPDATE latest SET mark = mark + 10"),
        "INSERT INTO latest VALUES (3, 'a', 3)",
    ),
    "a BEFORE trigger deletes the row": (
        trigger("BEFORE INSERT ON badge", "DELETE FROM badge WHERE name = NEW.name") + GONE,
        "INSERT INTO badge VALUES (3, 'a', 3)",
    ),
    "an expression index": ("CREATE UNIQUE INDEX i ON badge (mark * 3);", "REPLACE INTO badge VALUES (3, 'c', 1)"),
    "a partial index": ("CREATE UNIQUE INDEX i ON badge (mark) WHERE mark;", "UPDATE OR REPLACE badge SET mark = 1"),
    "through a view": ("", "INSERT OR REPLACE INTO badges VALUES (3, 'a', 3)"),
    "in a trigger": (trigger("AFTER INSERT ON event", REPLACE), ADD_EVENT),
    "a recursive trigger that is not reached": (TOUCH, REPLACE),
    "a replacing trigger that is not reached": (
        TOUCH + GONE + trigger("AFTER INSERT ON event", REPLACE),
        "UPDATE badge SET mark = 5",
    ),
    "a trigger for other columns": (
        trigger("AFTER UPDATE OF name ON badge", "UPDATE badge SET mark = mark + 1 WHERE id = NEW.id"),
        "UPDATE OR REPLACE badge SET name = 'a' WHERE id = 2",
    ),
    "a DELETE trigger of a child": (trigger("AFTER DELETE ON holder", ADD_EVENT), REPLACE),
    "no unique column is set": (LATEST_GONE, "UPDATE latest SET mark = 1 WHERE name IN ('a', 'b')"),
    "OR IGNORE overrides the constraint": (LATEST_GONE, "INSERT OR IGNORE INTO latest VALUES (1, 'c', 3)"),
    "NOT NULL deletes no row": (trigger("AFTER DELETE ON event", "DELETE FROM holder"), ADD_EVENT),
    "names, strings and the function": (
        GONE + trigger("AFTER INSERT ON event WHEN 0 OR replace(1, 1, 1)", "UPDATE badge SET name = name || 'REPLACE'"),
        "INSERT INTO event SELECT 0 OR replace('REPLACE INTO', 'a', 'b') AS replace /* OR REPLACE */",
    ),
    "the upsert": (GONE + TOUCH, "INSERT INTO badge VALUES (3, 'a', 3) ON CONFLICT (name) DO UPDATE SET mark = 7"),
}
REFUSED = {
    "REPLACE": (GONE, REPLACE),
    "after WITH": (GONE, "WITH replace AS (SELECT 1) INSERT OR REPLACE INTO main.[Badge] VALUES (3, 'a', 3)"),
    "a list of columns": (GONE, "UPDATE OR REPLACE badge SET mark = 1, (mark, name) = (1, 'a')"),
    "the rowid": (GONE, "UPDATE OR REPLACE badge SET oid = 1"),
    "a constraint": (LATEST_GONE, "INSERT INTO latest VALUES (3, 'a', 3)"),
    "a constraint, on update": (LATEST_GONE, "UPDATE latest SET name = 'a'"),
    "through a view": (GONE, "REPLACE INTO badges VALUES (3, 'a', 3)"),
    "a view's trigger": (GONE + trigger("INSTEAD OF DELETE ON badges", REPLACE), "DELETE FROM badges"),
    "a trigger": (GONE + trigger("AFTER INSERT ON event", f"SELECT 1; \ufeff{REPLACE}"), ADD_EVENT),
    "a comment": (GONE + trigger("AFTER INSERT ON event", "UPDATE OR /* a */ replace badge SET id = 1"), ADD_EVENT),
    "an inherited clause": (
        GONE + trigger("AFTER INSERT ON event", "INSERT OR IGNORE INTO badge VALUES (3, 'a', 3)"),
        "REPLACE INTO event VALUES (1)",
    ),
    "a cascading delete": (
        LATEST_GONE + trigger("AFTER DELETE ON holder", "INSERT INTO latest VALUES (1, 'c', 3)"),
        "DELETE FROM badge",
    ),
    "a cascading update": (
        LATEST_GONE + trigger("AFTER UPDATE OF badge_id ON holder", "INSERT INTO latest VALUES (1, 'c', 3)"),
        "UPDATE badge SET id = 7 WHERE id = 1",
    ),
    "a recursive trigger": (TOUCH, "UPDATE OR REPLACE badge SET name = 'a' WHERE id = 2"),
    "triggers that fire each other": (
        trigger("AFTER INSERT ON event", REPLACE) + trigger("AFTER INSERT ON badge", ADD_EVENT, "back"),
        ADD_EVENT,
    ),
}


def rows_of(run):
    return [list(run(f"SELECT * FROM {table} ORDER BY rowid")) for table in ("badge", "latest", "holder", "event")]


@in_each_block
@pytest.mark.parametrize(("schema", "statement"), CAPTURED.values(), ids=CAPTURED)
def test_a_write_has_the_same_effect_as_on_plain_sqlite(make_database, schema, statement, block):
    database = make_database()
    database.script(TABLES + schema)
    with closing(sqlite3.connect(":memory:")) as plain, block(ALIAS):
        plain.executescript(f"PRAGMA foreign_keys = ON; {TABLES} {schema}")
        # The last statement fires any recursive trigger, for which the setting must be off again.
        for sql in (statement, "UPDATE badge SET mark = mark + 100"):
            plain.execute(sql)
            database.run(sql)
            assert rows_of(database.run) == rows_of(plain.execute)
    database.assert_equal()


@in_each_block
@pytest.mark.parametrize(("schema", "statement"), REFUSED.values(), ids=REFUSED)
def test_a_replace_that_cannot_be_captured_is_refused_before_it_writes(make_database, schema, statement, block):
    database = make_database()
    database.script(TABLES + schema)
    before = rows_of(database.run)
    with block(ALIAS):
        with pytest.raises(NotReplicable, match=r"REPLACE may delete rows of '\w+'.*trigger '\w+'.*DO UPDATE"):
            database.run(statement)
        assert rows_of(database.run) == before
        database.run("INSERT INTO plain VALUES (1, 1)")
    database.assert_equal()


@pytest.mark.parametrize(
    ("case", "source"),
    [
        ("REPLACE", "the statement's"),
        ("a constraint", "the table's ON CONFLICT"),
        ("a trigger", "in the trigger 'own',"),
    ],
)
def test_a_refusal_says_where_the_clause_is(make_database, case, source):
    schema, statement = REFUSED[case]
    database = make_database()
    database.script(TABLES + schema)
    with pytest.raises(NotReplicable, match=f"^{source} REPLACE"):
        database.run(statement)


def test_the_decision_follows_the_schema(make_database):
    database = make_database()
    database.script(TABLES)
    database.run(REPLACE)
    with transaction.atomic(ALIAS):
        with transaction.atomic(ALIAS):
            database.run(GONE)
            with pytest.raises(NotReplicable, match="'gone'"):
                database.run(REPLACE)
            transaction.set_rollback(True, using=ALIAS)
        database.run(REPLACE)
    database.assert_equal()
