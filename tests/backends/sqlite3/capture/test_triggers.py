"""The project's own triggers: their changes are captured once, and they do not fire again on other hosts."""

import sqlite3

import pytest
from django.db import IntegrityError, transaction

from raftlog.apply.transactions.write_set import decode_write_set
from raftlog.backends.sqlite3.apply.applier import TransactionApplier
from tests.backends.conftest import ALIAS, contents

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


def test_the_effects_of_triggers_are_captured_once(database):
    make(database)
    database.run("INSERT INTO parent (name) VALUES ('a')")
    database.run("INSERT INTO parent (name) VALUES ('b') ON CONFLICT (name) DO UPDATE SET name = 'c'")
    database.run("UPDATE parent SET rank = 5 WHERE name = 'a'")
    database.run("INSERT INTO parent VALUES (1, 'z', 1) ON CONFLICT (id) DO UPDATE SET name = 'z', rank = 1")
    database.run("DELETE FROM parent WHERE name = 'b'")
    assert database.run("SELECT name, rank FROM parent") == [("z", 1)]
    history = [what for (what,) in database.run("SELECT what FROM history ORDER BY id")]
    assert history == ["new a", "new b", "gone b"]
    database.assert_equal()


def test_rows_written_through_a_view_are_captured(database):
    make(database)
    database.run("INSERT INTO named (name) VALUES ('a')")
    with transaction.atomic(ALIAS):
        database.run("INSERT INTO named (name) VALUES ('b')")
        database.run("INSERT INTO named (name) VALUES ('c')")
    assert database.run("SELECT name, rank FROM parent ORDER BY id") == [("a", 10), ("b", 20), ("c", 30)]
    database.assert_equal()


def test_an_error_that_a_trigger_raises_undoes_the_statement(database):
    make(database)
    database.run("INSERT INTO parent (name) VALUES ('a')")
    before = database.entries
    with pytest.raises(IntegrityError, match="no zero"):
        database.run("UPDATE parent SET rank = 0")
    assert database.entries == before
    database.assert_equal()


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
    "DELETE FROM note WHERE id = 3",
    "DROP TRIGGER gone",  # test_recursion.py has the triggers beside which REPLACE is refused
    "REPLACE INTO note (body, slug, x, y) VALUES ('e', 'A', 1, 2)",  # takes two rows away
    "INSERT OR IGNORE INTO note (body, slug) VALUES ('f', 'D')",
    "INSERT INTO note (id, body) VALUES (4, 'g') ON CONFLICT DO NOTHING",
    "DROP TRIGGER touch",
    "INSERT INTO note (id, body) VALUES (4, 'h') ON CONFLICT (id) DO UPDATE SET body = excluded.body",
    "UPDATE OR REPLACE note SET slug = 'e', x = 2, y = 1 WHERE id = 4",
    "REPLACE INTO note (id, body) VALUES (4, 'i'), (4, 'j'), (9, 'k')",
    "DELETE FROM note WHERE id = 9",
    "DROP TRIGGER count",
    "REPLACE INTO note (id, body) VALUES (4, 'l')",
)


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


COUNT_EDITS = "UPDATE page SET edits = edits + 1 WHERE id = OLD.id;"
SAME_PAGE = "(OLD.id, OLD.slug, 'replaced', 7)"


@pytest.mark.parametrize(
    "triggers",
    [
        [f"BEFORE UPDATE ON page BEGIN {COUNT_EDITS} END"],
        [f"UPDATE OF text ON Page BEGIN {COUNT_EDITS} {COUNT_EDITS} END"],
        [
            "BEFORE UPDATE OF text ON page BEGIN INSERT INTO edit VALUES (OLD.id); END",
            "AFTER INSERT ON edit BEGIN UPDATE page SET edits = edits + 1 WHERE id = NEW.page; END",
        ],
        ["BEFORE UPDATE OF text ON page BEGIN UPDATE page SET slug = slug || '!', edits = 9; END"],
        [f"BEFORE UPDATE OF text ON page BEGIN REPLACE INTO page VALUES {SAME_PAGE}; END"],
        [f"BEFORE UPDATE ON page BEGIN DELETE FROM page WHERE id = OLD.id; INSERT INTO page VALUES {SAME_PAGE}; END"],
    ],
    ids=["own row", "twice", "through another table", "all rows and a unique column", "replaced", "inserted again"],
)
@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE page SET text = 'new', edits = 0 WHERE id = 1",
        "UPDATE page SET text = 'old', slug = 'a', edits = 0 WHERE id = 1",
        "UPDATE page SET text = 'new', slug = 'c', edits = 0 WHERE id = 1",
        "UPDATE page SET text = 'new' WHERE id = 1",
        "UPDATE page SET text = 'new', edits = 0",
    ],
)
def test_a_before_trigger_that_updates_its_own_row_commits_what_the_transaction_saw(database, triggers, statement):
    database.run("CREATE TABLE page (id integer PRIMARY KEY, slug text UNIQUE, text text, edits integer)")
    database.run("CREATE TABLE edit (page integer)")
    database.run("INSERT INTO page VALUES (1, 'a', 'old', 0), (2, 'b', 'old', 0)")
    for number, trigger in enumerate(triggers):
        database.run(f"CREATE TRIGGER count_{number} {trigger}")
    with transaction.atomic(using=database.connection.alias):
        database.run(statement)
        seen = database.run("SELECT * FROM page")
    assert database.run("SELECT * FROM page") == seen
    database.assert_equal()


def test_what_such_a_trigger_has_written_before_it_fails_is_kept(database):
    database.run("CREATE TABLE page (id integer PRIMARY KEY, text text, edits integer)")
    database.run("INSERT INTO page VALUES (1, 'old', 0), (2, 'old', 0)")
    refuse = "SELECT RAISE(FAIL, 'locked') WHERE OLD.id = 2;"
    database.run(f"CREATE TRIGGER count BEFORE UPDATE OF text ON page BEGIN {COUNT_EDITS} {refuse} END")
    with pytest.raises(IntegrityError, match=r"^locked$"):
        database.run("UPDATE page SET text = 'new'")
    assert database.run("SELECT * FROM page") == [(1, "new", 1), (2, "old", 1)]
    database.assert_equal()
