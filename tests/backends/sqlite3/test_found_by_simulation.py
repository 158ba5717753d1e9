"""Bugs of the SQLite backend that the simulation has found, each in a small test.

The second host has not applied the first one's last commit.
"""

import contextlib
import os
import sqlite3
from pathlib import Path

import pytest
from django.db import models, transaction

from raftlog.backends.sqlite3.apply.applier import TransactionApplier
from raftlog.exceptions.database import TransactionConflict, UniqueConflict
from tests.backends.cluster import SQLiteBackendCluster
from tests.backends.conftest import SCHEMA, end_with


class Row(models.Model):
    id = models.AutoField(primary_key=True)
    name = models.CharField(max_length=50, null=True)  # noqa: DJ001 (as the table has it)

    class Meta:
        app_label = "tests_backends"
        db_table = "parent"
        managed = False

    def __str__(self):
        return f"row {self.pk}"


@pytest.fixture
def cluster(tmp_path, django_db_blocker):
    with django_db_blocker.unblock():
        made = SQLiteBackendCluster(tmp_path, 2)
        with made.hosts[0].connection.cursor() as cursor:
            cursor.executescript(SCHEMA)
        made.hosts[0].run("INSERT INTO parent (id, name, rank) VALUES (1, 'a', 1)")
        made.assert_equal()
        yield made
        made.assert_equal()
        made.close()


def test_a_single_statement_returns_what_its_last_run_returned(cluster):
    """The cursor kept the rows of the first run, which had met a conflict."""
    first, second = cluster.hosts
    first.run("UPDATE parent SET rank = 5 WHERE id = 1")
    assert second.run("UPDATE parent SET rank = rank + 1 WHERE id = 1 RETURNING rank") == [(6,)]


def test_a_single_statement_is_certified_by_what_it_read(cluster):
    """The reads were noted only after the commit, so the statement missed rows that another host had just added."""
    first, second = cluster.hosts
    first.run("INSERT INTO parent (id, name, rank) VALUES (2, 'b', 1)")
    second.run("UPDATE parent SET rank = 9 WHERE rank = 1")
    assert second.run("SELECT rank FROM parent ORDER BY id") == [(9,), (9,)]


def test_executemany_is_certified_by_what_it_read(cluster):
    first, second = cluster.hosts
    first.run("INSERT INTO parent (id, name, rank) VALUES (2, 'b', 1)")
    with second.connection.cursor() as cursor:
        cursor.executemany("UPDATE parent SET rank = %s WHERE rank = %s", [(8, 7), (9, 1)])
    assert second.run("SELECT rank FROM parent ORDER BY id") == [(9,), (9,)]


def test_a_key_that_is_taken_while_auto_increment_keys_are_reserved_is_a_conflict(cluster):
    """An INSERT into another table raised SQLite's own IntegrityError."""
    first, second = cluster.hosts

    def write():
        with transaction.atomic(second.name):
            second.run("INSERT INTO plain (a) VALUES ('second')")
            first.run("INSERT INTO plain (a) VALUES ('first')")  # the same rowid
            Row.objects.using(second.name).create(name="new")

    with pytest.raises(UniqueConflict):
        write()
    assert second.run("SELECT a FROM plain") == [("first",)]


def test_a_schema_editor_whose_commit_conflicts_leaves_foreign_keys_on(cluster):
    """Foreign keys stayed off for the connection's life, so later writes were not checked."""
    first, second = cluster.hosts
    first.run("UPDATE parent SET rank = 5 WHERE id = 1")
    with pytest.raises(TransactionConflict), second.connection.schema_editor() as editor:
        editor.execute("CREATE INDEX child_note ON child (note)")
    assert second.run("PRAGMA foreign_keys") == [(1,)]


@pytest.mark.parametrize(
    ("undone", "other"),
    [
        ("INSERT INTO worded VALUES ('x', 1)", "INSERT INTO worded VALUES ('x', 2)"),
        ("INSERT INTO parent (id, name) VALUES (70, 'x')", "INSERT INTO parent (id, name) VALUES (80, 'x')"),
    ],
)
def test_a_savepoint_rolled_back_has_seen_that_a_value_was_free(cluster, undone, other):
    """After the other transaction, the statement would have failed. So this transaction must not commit."""
    first, second = cluster.hosts
    first.run(other)

    def write():
        with transaction.atomic(second.name):
            with transaction.atomic(second.name):
                second.run(undone)
                transaction.set_rollback(True, using=second.name)
            second.run("INSERT INTO pair VALUES (1, 'x was free', 1)")

    with pytest.raises(TransactionConflict):
        write()


def test_a_savepoint_rolled_back_is_certified_by_the_table_that_it_refers_to_in_another_spelling(cluster):
    """SQLite ignores the case of a name. Certification must use the spelling of the table itself."""
    first, second = cluster.hosts
    first.run("CREATE TABLE follower (id integer PRIMARY KEY, parent integer REFERENCES PARENT (ID))")
    second.catch_up()
    first.run("INSERT INTO parent (id, name, rank) VALUES (2, 'b', 1)")

    def write():
        with transaction.atomic(second.name):
            with transaction.atomic(second.name):
                second.run("INSERT INTO follower VALUES (1, 1)")
                transaction.set_rollback(True, using=second.name)
            second.run("INSERT INTO pair VALUES (1, 'parent 1 was there', 1)")

    with pytest.raises(TransactionConflict):
        write()


def test_raftlogs_tables_are_made_all_or_none():
    """After a crash between two of these statements, the node could apply nothing."""
    connection = sqlite3.connect(":memory:", isolation_level=None)
    applier = TransactionApplier(connection)

    def authorize(action, first, *_):
        is_rows = action == sqlite3.SQLITE_CREATE_TABLE and first == "raftlog_rows"
        return sqlite3.SQLITE_DENY if is_rows else sqlite3.SQLITE_OK

    connection.set_authorizer(authorize)
    with pytest.raises(sqlite3.DatabaseError):
        applier.make_tables()
    assert connection.execute("SELECT name FROM sqlite_master").fetchall() == []
    connection.set_authorizer(None)
    applier.make_tables()
    assert applier.applied_index == 0


@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="asks /proc which files are open")
def test_a_closed_connection_has_closed_its_files(make_database):
    """A statement that had not ended kept the files open, and with them the shared memory of a replaced database."""
    database = make_database()
    port = database.connection.apply_port()
    with transaction.atomic("replicated"):
        end_with(port, database.entries)
    path = database.connection.settings_dict["NAME"]
    database.connection.close()
    database.connection.close()
    assert not [link for link in map(os.path.realpath, Path("/proc/self/fd").iterdir()) if link.startswith(path)]


@pytest.mark.slow
@pytest.mark.parametrize("has_trigger", [False, True])
@pytest.mark.parametrize("in_savepoint", [False, True])
@pytest.mark.parametrize("undone", ["CREATE TABLE passing (a)", "REPLACE INTO pair VALUES (1, 'a', 2)"])
def test_a_replace_is_captured_whole_after_a_rollback_has_brought_old_triggers_back(
    cluster, has_trigger, in_savepoint, undone
):
    """The entry lacked the row that was replaced, so each host refused it."""
    host = cluster.hosts[0]
    if has_trigger:
        host.run("CREATE TRIGGER own AFTER INSERT ON plain BEGIN SELECT 1; END")
    host.run("INSERT INTO pair VALUES (1, 'a', 1)")
    with transaction.atomic(host.name) if in_savepoint else contextlib.nullcontext():
        with transaction.atomic(host.name):
            host.run(undone)
            transaction.set_rollback(True, using=host.name)
        host.run("REPLACE INTO pair VALUES (1, 'a', 3)")
    assert host.run("SELECT v FROM pair") == [(3,)]


def test_a_transaction_that_is_aborted_in_a_savepoint_does_not_end_silently(cluster):
    """Django swallows an error of ROLLBACK TO, and would then roll the outer block back without raising anything."""
    host = cluster.hosts[0]
    connection = host.connection
    with pytest.raises(TransactionConflict, match="while paused"), transaction.atomic(using=connection.alias):  # noqa: PT012
        host.run("UPDATE parent SET rank = 2")
        with contextlib.suppress(KeyError), transaction.atomic(using=connection.alias):
            connection.local_transaction.die(TransactionConflict("a row changed while paused"))
            raise KeyError


def test_a_schema_editor_whose_transaction_is_aborted_leaves_its_atomic_block(cluster):
    """Django's editor checks the foreign keys before it leaves the block, which fails as well."""
    connection = cluster.hosts[0].connection
    with pytest.raises(TransactionConflict), connection.schema_editor():
        connection.local_transaction.die(TransactionConflict("the lock was lost"))
    assert not connection.in_atomic_block
