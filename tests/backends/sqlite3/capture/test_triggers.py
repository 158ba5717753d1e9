"""The project's own triggers: their changes are captured once, and they do not fire again on other hosts."""

import sqlite3
from contextlib import nullcontext

import pytest
from django.db import IntegrityError, transaction

from raftlog.apply.transactions.write_set import decode_write_set
from raftlog.backends.sqlite3.apply.applier import TransactionApplier
from raftlog.backends.sqlite3.db_config import can_switch_triggers_off
from raftlog.exceptions.database import NotReplicable
from tests.backends.conftest import ALIAS, contents

CAN_SWITCH = can_switch_triggers_off()
needs_switch = pytest.mark.skipif(not CAN_SWITCH, reason="triggers can be switched off since Python 3.12")

TRIGGERS = (
    "CREATE TABLE history (id integer PRIMARY KEY AUTOINCREMENT, what text)",
    "CREATE TRIGGER number_it AFTER INSERT ON parent WHEN NEW.rank IS NULL BEGIN "
    "UPDATE parent SET rank = NEW.id * 10 WHERE id = NEW.id; "
    "INSERT INTO history (what) VALUES ('new ' || NEW.name); END",
    "CREATE TRIGGER no_zero BEFORE UPDATE ON parent WHEN NEW.rank = 0 BEGIN SELECT RAISE(ABORT, 'no zero'); END",
    "CREATE TRIGGER gone AFTER DELETE ON parent BEGIN INSERT INTO history (what) VALUES ('gone ' || OLD.name); END",
    "CREATE VIEW named AS SELECT id, name FROM parent",
    "CREATE TRIGGER through_view INSTEAD OF INSERT ON named BEGIN INSERT INTO parent (name) VALUES (NEW.name); END",
)


def make(database):
    for statement in TRIGGERS:
        database.run(statement)


@needs_switch
def test_the_effects_of_triggers_are_captured_once(database):
    make(database)
    database.run("INSERT INTO parent (name) VALUES ('a')")
    database.run("INSERT INTO parent (name) VALUES ('b') ON CONFLICT (name) DO UPDATE SET name = 'c'")
    database.run("UPDATE parent SET rank = 5 WHERE name = 'a'")
    database.run("REPLACE INTO parent (id, name, rank) VALUES (1, 'z', 1)")
    database.run("DELETE FROM parent WHERE name = 'b'")
    assert database.run("SELECT name, rank FROM parent") == [("z", 1)]
    history = [what for (what,) in database.run("SELECT what FROM history ORDER BY id")]
    assert history == ["new a", "new b", "gone b"]  # as on plain SQLite, REPLACE fires no DELETE trigger
    database.assert_equal()


@needs_switch
def test_rows_written_through_a_view_are_captured(database):
    make(database)
    database.run("INSERT INTO named (name) VALUES ('a')")
    with transaction.atomic(ALIAS):
        database.run("INSERT INTO named (name) VALUES ('b')")
        database.run("INSERT INTO named (name) VALUES ('c')")
    assert database.run("SELECT name, rank FROM parent ORDER BY id") == [("a", 10), ("b", 20), ("c", 30)]
    database.assert_equal()


@needs_switch
def test_an_error_that_a_trigger_raises_undoes_the_statement(database):
    make(database)
    database.run("INSERT INTO parent (name) VALUES ('a')")
    before = database.entries
    with pytest.raises(IntegrityError, match="no zero"):
        database.run("UPDATE parent SET rank = 0")
    assert database.entries == before
    database.assert_equal()


@needs_switch
def test_a_transaction_can_make_use_and_drop_a_trigger(database):
    """A migration may do so. The trigger changes only the row that is written while it exists."""
    make(database)
    with transaction.atomic(ALIAS):
        database.run("CREATE TABLE fresh (id integer PRIMARY KEY, t text)")
        database.run("CREATE TRIGGER shout AFTER INSERT ON fresh BEGIN UPDATE fresh SET t = upper(t); END")
        database.run("INSERT INTO fresh (t) VALUES ('x')")
        database.run("DROP TRIGGER shout")
        database.run("INSERT INTO fresh (t) VALUES ('y')")
    assert database.run("SELECT t FROM fresh ORDER BY id") == [("X",), ("y",)]
    database.assert_equal()


@needs_switch
def test_tables_that_a_trigger_reads_count_as_read(make_database):
    database = make_database()
    database.run("INSERT INTO plain VALUES (1, 2)")
    database.run(
        "CREATE TRIGGER copy AFTER INSERT ON worded BEGIN "
        "UPDATE worded SET n = (SELECT max(b) FROM plain) WHERE word = NEW.word; END"
    )
    database.run("INSERT INTO worded (word) VALUES ('a')")
    write_set = decode_write_set(database.replica.entries[-1][1])
    assert "plain" in write_set.read_tables
    assert database.run("SELECT n FROM worded") == [(2,)]


@needs_switch
def test_a_replica_with_foreign_keys_on_is_equal_too(make_database):
    database = make_database()
    make(database)
    database.run("INSERT INTO parent (name) VALUES ('a')")
    database.run("INSERT INTO child (parent_id) VALUES (1)")
    other = sqlite3.connect(":memory:", isolation_level=None)
    applier = TransactionApplier(other)
    applier.make_tables()
    other.execute("PRAGMA foreign_keys = ON")
    other.execute("PRAGMA recursive_triggers = ON")
    for index, body in database.replica.entries:
        applier.apply_and_commit(index, body)
    assert contents(other) == contents(database.replica.connection)
    other.close()


USUAL = (
    "CREATE TABLE note (id integer PRIMARY KEY, body text, slug text UNIQUE COLLATE NOCASE, x int, y int, edits int "
    "DEFAULT 0, UNIQUE (x, y))",
    "CREATE TABLE total (what text PRIMARY KEY, n int) WITHOUT ROWID",
    "CREATE TABLE audit (id integer PRIMARY KEY, what text)",
    "CREATE TRIGGER touch AFTER UPDATE ON note BEGIN UPDATE note SET edits = edits + 1 WHERE id = NEW.id; END",
    "CREATE TRIGGER gone AFTER DELETE ON note BEGIN INSERT INTO audit (what) VALUES ('gone ' || OLD.body); END",
    "CREATE TRIGGER count AFTER INSERT ON note BEGIN "
    "INSERT OR REPLACE INTO total SELECT 'note', count(*) FROM note; END",
    "INSERT INTO note (body, slug, x, y) VALUES "
    "('a', 'a', 1, 1), ('b', 'b', 1, 2), ('c', NULL, 2, 1), ('d', 'd', 3, 3)",
    "UPDATE note SET body = body || '!' WHERE id < 3",
    "REPLACE INTO note (body, slug, x, y) VALUES ('e', 'A', 1, 2)",  # takes two rows away
    "INSERT OR IGNORE INTO note (body, slug) VALUES ('f', 'D')",
    "INSERT INTO note (id, body) VALUES (4, 'g') ON CONFLICT DO NOTHING",
    "INSERT INTO note (id, body) VALUES (4, 'h') ON CONFLICT (id) DO UPDATE SET body = excluded.body",
    "UPDATE OR REPLACE note SET slug = 'e', x = 2, y = 1 WHERE id = 4",
    "REPLACE INTO note (id, body) VALUES (4, 'i'), (4, 'j'), (9, 'k')",
    "DELETE FROM note WHERE id = 9",
    "DROP TRIGGER touch",
    "DROP TRIGGER gone",
    "DROP TRIGGER count",
    "REPLACE INTO note (id, body) VALUES (4, 'l')",
)


@needs_switch
def test_triggers_have_the_same_effect_as_on_plain_sqlite(database):
    plain = sqlite3.connect(":memory:", isolation_level=None)
    for statement in USUAL:
        plain.execute(statement)
        database.run(statement)
        for table in ("note", "total", "audit") if statement[0] != "C" else ():
            expected = plain.execute(f"SELECT * FROM {table}").fetchall()
            assert database.run(f"SELECT * FROM {table}") == expected, statement
    database.assert_equal()
    plain.close()


@pytest.mark.skipif(CAN_SWITCH, reason="this Python can switch them off")
def test_a_python_that_cannot_switch_triggers_off_refuses_them(database):
    with pytest.raises(NotReplicable, match="triggers would fire again"):
        database.run("CREATE TRIGGER t AFTER INSERT ON plain BEGIN DELETE FROM pair; END")
    assert database.run("SELECT name FROM sqlite_master WHERE type = 'trigger'") == []


@needs_switch
def test_a_replace_is_forgotten_after_its_transaction(database):
    """A table with a unique index on an expression cannot have a REPLACE, but later transactions can write to it."""
    make(database)
    database.run("CREATE TABLE tripled (mark integer)")
    database.run("CREATE UNIQUE INDEX triple ON tripled (mark * 3)")
    database.run("REPLACE INTO parent (id, name, rank) VALUES (1, 'z', 1)")
    database.run("INSERT INTO tripled VALUES (1)")
    database.run("REPLACE INTO parent (id, name, rank) VALUES (1, 'y', 1)")
    database.assert_equal()


COMPUTED_INDEXES = ["ON badge (mark * 3)", "ON badge (mark) WHERE mark > 0"]


@pytest.fixture(params=COMPUTED_INDEXES)
def badges(request, database):
    """A schema with triggers, and a table whose unique index is expression-based or partial."""
    make(database)
    database.run("CREATE TABLE badge (id integer PRIMARY KEY, mark integer)")
    database.run(f"CREATE UNIQUE INDEX one_mark {request.param}")
    database.run("INSERT INTO badge VALUES (1, 1), (2, 2)")
    return database


@needs_switch
@pytest.mark.parametrize("block", [nullcontext, transaction.atomic], ids=["alone", "in a transaction"])
@pytest.mark.parametrize(
    "elsewhere",
    [
        "REPLACE INTO parent (id, name, rank) VALUES (1, 'z', 1)",
        "CREATE TABLE product (id integer PRIMARY KEY, replaced_by_id integer)",
        "CREATE TABLE latest (id integer PRIMARY KEY ON CONFLICT REPLACE)",
        "CREATE TRIGGER count AFTER INSERT ON badge BEGIN REPLACE INTO history VALUES (1, NEW.mark); END",
    ],
)
def test_a_replace_elsewhere_does_not_prevent_writes_to_a_table_with_a_computed_index(badges, elsewhere, block):
    with block(ALIAS):
        badges.run(elsewhere)
        badges.run("INSERT INTO badge VALUES (3, 3), (4, 4)")
        badges.run("INSERT OR IGNORE INTO badge VALUES (5, 3)")
        badges.run("UPDATE badge SET mark = 7 WHERE id = 1")
        badges.run("DELETE FROM badge WHERE id = 2")
    assert badges.run("SELECT * FROM badge ORDER BY id") == [(1, 7), (3, 3), (4, 4)]
    badges.assert_equal()


@needs_switch
def test_a_table_with_a_computed_index_that_declares_on_conflict_replace_is_refused(database):
    make(database)
    database.run("CREATE TABLE badge (id integer PRIMARY KEY, name text UNIQUE ON CONFLICT REPLACE, mark integer)")
    database.run("CREATE UNIQUE INDEX one_mark ON badge (mark * 3)")
    with pytest.raises(NotReplicable, match="unique index 'one_mark'"):
        database.run("INSERT INTO badge VALUES (1, 'a', 1)")
    database.assert_equal()


@needs_switch
def test_a_trigger_that_calls_the_function_replace_can_write_to_a_table_with_a_computed_index(badges):
    badges.run(
        "CREATE TRIGGER copy AFTER INSERT ON plain WHEN NEW.a IS NULL OR replace(NEW.a, ' ', '') <> '' "
        "BEGIN INSERT INTO badge VALUES (3, 3); END"
    )
    badges.run("INSERT INTO plain VALUES (1, 1)")
    assert badges.run("SELECT mark FROM badge ORDER BY id") == [(1,), (2,), (3,)]
    badges.assert_equal()


@needs_switch
@pytest.mark.parametrize("block", [nullcontext, transaction.atomic], ids=["alone", "in a transaction"])
@pytest.mark.parametrize(
    ("triggers", "statement"),
    [
        ([], "REPLACE INTO badge VALUES (3, 1)"),
        ([], "UPDATE OR REPLACE badge SET mark = 1 WHERE id = 2"),
        (["plain BEGIN INSERT INTO badge VALUES (3, 1)"], "REPLACE INTO plain VALUES (1, 1)"),
        (["plain BEGIN REPLACE INTO badge VALUES (3, 1)"], "INSERT INTO plain VALUES (1, 1)"),
        (["plain BEGIN INSERT OR REPLACE INTO badge VALUES (3, 1)"], "INSERT INTO plain VALUES (1, 1)"),
        (["plain BEGIN \ufeffREPLACE INTO badge VALUES (3, 1)"], "INSERT INTO plain VALUES (1, 1)"),
        (["plain BEGIN UPDATE OR /* any */ replace badge SET mark = 1"], "INSERT INTO plain VALUES (1, 1)"),
        (
            ["plain BEGIN REPLACE INTO history VALUES (1, '')", "history BEGIN INSERT INTO badge VALUES (3, 1)"],
            "INSERT INTO plain VALUES (1, 1)",
        ),
    ],
)
def test_a_replace_that_reaches_a_table_with_a_computed_index_is_refused(badges, triggers, statement, block):
    """The statements of a trigger inherit the conflict clause of the statement that fires it."""
    for number, trigger in enumerate(triggers):
        badges.run(f"CREATE TRIGGER copy{number} AFTER INSERT ON {trigger}; END")
    with block(ALIAS):
        badges.run("INSERT INTO badge VALUES (9, 9)")
        for _ in range(2):  # the second time, the capture triggers exist
            with pytest.raises(NotReplicable, match="unique index 'one_mark'"):
                badges.run(statement)
    assert badges.run("SELECT * FROM badge ORDER BY id") == [(1, 1), (2, 2), (9, 9)]
    badges.assert_equal()


@needs_switch
@pytest.mark.xfail(strict=True, raises=AssertionError, reason="the replaced row is missed, so the fingerprint is wrong")
@pytest.mark.parametrize(
    "statements",
    [
        ["INSERT INTO badge VALUES (-1, 'c', 3)", "INSERT INTO badge VALUES (-1, 'd', 4)"],
        [
            "CREATE TRIGGER raise_it BEFORE INSERT ON badge BEGIN UPDATE badge SET mark = mark + 10 WHERE id = 2; END",
            "INSERT INTO badge VALUES (3, 'a', 3)",
        ],
    ],
    ids=["the key -1", "a BEFORE trigger writes to its own table"],
)
def test_a_row_that_a_constraint_replaces_is_captured(database, statements):
    make(database)
    database.run(
        "CREATE TABLE badge (id integer PRIMARY KEY ON CONFLICT REPLACE, name UNIQUE ON CONFLICT REPLACE, mark)"
    )
    database.run("INSERT INTO badge VALUES (1, 'a', 1), (2, 'b', 2)")
    for statement in statements:
        database.run(statement)
    database.assert_equal()
