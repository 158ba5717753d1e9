"""A host reads, checks and writes the rows of a step together (rule: order of changes)."""

from contextlib import closing

import pytest
from django.db import IntegrityError, transaction

from raftlog.apply.transactions.results import ApplyStatus
from raftlog.backends.sqlite3.apply.entry import KEYS_PER_QUERY
from tests.backends.cluster import SQLiteBackendCluster
from tests.backends.sqlite3.fingerprints import scan

ROWS = 3 * KEYS_PER_QUERY + 1
KEYS = {
    "rowid": "id integer PRIMARY KEY, column1 text",
    "composite": "id integer NOT NULL, column1 text NOT NULL COLLATE NOCASE, PRIMARY KEY (column1, id)",
    "text": "id integer, column1 text NOT NULL PRIMARY KEY",
    "hidden": "id integer, column1 text",
}
STATEMENTS = ["UPDATE item SET note = 'changed'", "DELETE FROM item WHERE id > 0"]


@pytest.fixture(params=["rowid"])
def cluster(request, tmp_path, django_db_blocker):
    with django_db_blocker.unblock(), closing(SQLiteBackendCluster(tmp_path, 2)) as made:
        origin, follower = made.hosts
        origin.run(f"CREATE TABLE item (note text, {KEYS[request.param]})")
        with origin.connection.cursor() as cursor:
            cursor.executemany("INSERT INTO item VALUES ('', %s, %s)", [(n, f"{n}") for n in range(1, ROWS + 1)])
        follower.catch_up()
        yield made


def assert_identical(cluster):
    cluster.assert_equal()
    for host in cluster.hosts:
        assert host.applier.versions.table("item").fingerprint == scan(host.raw, host.applier.schema)["item"]


@pytest.mark.parametrize("cluster", KEYS, indirect=True)
@pytest.mark.parametrize("sql", STATEMENTS)
def test_old_rows_are_looked_up_with_few_queries(cluster, sql):
    origin, follower = cluster.hosts
    assert origin.run(sql) == ROWS
    statements = []
    follower.raw.set_trace_callback(statements.append)
    follower.catch_up()
    follower.raw.set_trace_callback(None)
    queries = [each for each in statements if each.startswith("SELECT") and 'main."item"' in each]
    assert len(queries) == 4
    plan = str(follower.raw.execute(f"EXPLAIN QUERY PLAN {queries[0]}").fetchall())
    assert "SEARCH" in plan
    assert "AUTOMATIC" not in plan
    assert_identical(cluster)


@pytest.mark.parametrize("sql", STATEMENTS)
@pytest.mark.parametrize(
    ("edit", "reason"),
    [("DELETE FROM item", "no longer exists"), ("UPDATE item SET note = 'edited'", "differs from what")],
)
def test_one_edited_row_among_many_is_named_and_nothing_is_changed(cluster, sql, edit, reason):
    origin, follower = cluster.hosts
    follower.raw.execute(f"{edit} WHERE id = 40")
    before = follower.raw.execute("SELECT * FROM item").fetchall()
    origin.run(sql)
    result = follower.catch_up()
    assert result.kind is ApplyStatus.CONFLICT
    assert "40" in result.reason
    assert reason in result.reason
    assert follower.raw.execute("SELECT * FROM item").fetchall() == before


def test_a_row_may_occur_twice_in_a_step(cluster):
    """Updates are not merged in a table whose triggers fill a virtual table."""
    origin, _ = cluster.hosts
    origin.run("CREATE VIRTUAL TABLE notes USING fts5(note)")
    origin.run("CREATE TRIGGER noted AFTER UPDATE ON item BEGIN INSERT INTO notes VALUES (NEW.note); END")
    with transaction.atomic(origin.name):
        origin.run("UPDATE item SET note = 'first'")
        origin.run("UPDATE item SET note = 'second'")
    assert_identical(cluster)


def test_keys_that_move_into_each_others_places_are_updated_in_order(cluster):
    origin, _ = cluster.hosts
    with transaction.atomic(origin.name):
        origin.run("UPDATE item SET id = id - 1")
        origin.run("UPDATE item SET id = id - 1")
    assert_identical(cluster)


def test_one_dangling_reference_among_many_updates_is_found(cluster):
    origin, _ = cluster.hosts
    origin.run("CREATE TABLE part (id integer PRIMARY KEY, n, item REFERENCES item DEFERRABLE INITIALLY DEFERRED)")
    origin.run("INSERT INTO part SELECT id, 0, id FROM item")
    with pytest.raises(IntegrityError, match="-1"):
        origin.run("UPDATE part SET n = 1, item = CASE id WHEN 40 THEN -1 ELSE item END")
