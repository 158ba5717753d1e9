"""Foreign key actions that return to their parent's table (rule: order of changes)."""

import sqlite3
from contextlib import closing

import pytest
from django.db import IntegrityError, transaction

from raftlog.exceptions import NotReplicable
from tests.backends.conftest import ALIAS
from tests.backends.sqlite3.capture.schemas import REVIVE, TREE
from tests.backends.things import cluster

__all__ = ["cluster"]

COUNT = "CREATE TRIGGER own AFTER UPDATE ON leaf BEGIN UPDATE tree SET total = total + 1 WHERE id = NEW.tree_id; END;"
RING = "ALTER TABLE tree ADD leaf_id REFERENCES leaf (tree_id) ON UPDATE CASCADE; UPDATE tree SET leaf_id = 3;"


@pytest.mark.parametrize("part_bytes", [1, 1 << 20], ids=["in a file", "in memory"])
@pytest.mark.parametrize(
    ("schema", "statement"),
    [
        ("", "UPDATE tree SET id = 7 WHERE id = 1"),
        ("", "UPDATE tree SET code = 'z' WHERE id = 1"),
        ("", "UPDATE tree SET id = id + 10, code = code || code"),
        ("", "UPDATE OR REPLACE tree SET id = 3 WHERE id = 1"),
        ("", "UPDATE OR IGNORE tree SET id = id * 2"),
        (RING, "UPDATE tree SET id = 7 WHERE id = 3"),
        (COUNT, "UPDATE tree SET id = 7, total = 5 WHERE id = 3"),
    ],
)
def test_an_action_may_update_the_row_that_has_caused_it(make_database, monkeypatch, schema, statement, part_bytes):
    database = make_database()
    database.script(TREE + schema)
    monkeypatch.setattr("raftlog.apply.transactions.step_builder.PART_BYTES", part_bytes)
    database.run(statement)
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(f"PRAGMA foreign_keys = ON; {TREE} {schema} {statement}")
        for query in ("SELECT * FROM tree ORDER BY id", "SELECT * FROM leaf"):
            assert database.run(query) == plain.execute(query).fetchall()
    database.assert_equal()


@pytest.mark.parametrize(("resolution", "error"), [("ABORT", IntegrityError), ("FAIL", NotReplicable)])
def test_an_update_that_fails_during_its_action_changes_nothing(make_database, resolution, error):
    database = make_database()
    database.script(TREE)
    database.run("DELETE FROM tree WHERE id = 2")  # its dangling reference would turn FAIL into ABORT
    database.run(f"CREATE TRIGGER own AFTER UPDATE OF parent ON tree BEGIN SELECT RAISE({resolution}, 'no'); END")
    rows = database.run("SELECT * FROM tree")
    with pytest.raises(error, match=r"^no$|instead of FAIL"):
        database.run("UPDATE tree SET id = 7 WHERE id = 1")
    assert database.run("SELECT * FROM tree") == rows
    database.assert_equal()


def test_an_update_is_refused_if_a_row_that_it_replaces_cascades_to_the_same_table(make_database):
    database = make_database()
    database.run("CREATE TABLE tree (id integer PRIMARY KEY, code UNIQUE, parent REFERENCES tree ON DELETE CASCADE)")
    database.run("INSERT INTO tree VALUES (1, 'a', NULL), (2, 'b', 1), (3, 'c', NULL)")
    rows = database.run("SELECT * FROM tree")
    with transaction.atomic(ALIAS):
        with pytest.raises(NotReplicable, match="REPLACE may delete rows of 'tree'"):
            database.run("UPDATE OR REPLACE tree SET code = 'a' WHERE id = 3")
        assert database.run("SELECT * FROM tree") == rows
    database.assert_equal()


@pytest.mark.parametrize("begin", ["", "BEGIN", "BEGIN IMMEDIATE"])
def test_an_entry_that_would_always_be_rejected_is_not_reported_as_a_conflict(cluster, begin):
    host = cluster.hosts[0]
    host.script(TREE + REVIVE)
    statement = "DELETE FROM tree WHERE id = 3"
    with pytest.raises(NotReplicable, match="cannot be applied in the order") as raised:
        host.script(f"{begin}; {statement}; COMMIT" if begin else statement)
    assert "retry" not in str(raised.value).lower()
    assert host.run("SELECT code FROM tree WHERE id = 3") == [("c",)]
    cluster.assert_equal()
