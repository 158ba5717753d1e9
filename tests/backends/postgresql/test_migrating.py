"""A migration is certified table by table. These hosts have no locks, as if every lock were lost."""

import contextlib

import pytest
from django.db import transaction

from raftlog.client.exceptions import TransactionConflict
from raftlog.state_machine.transactions.certify import ApplyStatus
from raftlog.state_machine.transactions.write_set import decode_write_set
from tests.backends.postgresql import SCHEMA, Cluster


@pytest.fixture
def cluster(django_db_blocker):
    with django_db_blocker.unblock(), contextlib.closing(Cluster(2, SCHEMA)) as made:
        made.hosts[0].run("CREATE VIEW words AS SELECT * FROM worded")
        made.hosts[0].run("INSERT INTO parent VALUES (1, 'p', 0)")
        made.hosts[1].catch_up()
        yield made
        made.assert_equal()


def test_a_migration_conflicts_only_with_writes_to_a_table_that_it_had_already_used(cluster):
    one, two = cluster.hosts
    word, rank = "INSERT INTO worded VALUES (md5(random()::text), 1)", "UPDATE parent SET rank = rank + 1"
    cases = [
        ("SELECT * FROM plain", word, False),
        ("SELECT * FROM words", word, True),
        ("INSERT INTO child VALUES (1, 1, '')", "DELETE FROM parent", True),  # its foreign key is checked at commit
        ("ALTER TABLE worded RENAME TO renamed", word, True),
        ("DROP TABLE worded CASCADE", word, True),
        ("SELECT 1", "CREATE TABLE another (n integer)", True),
    ]
    for number, (statement, write, conflicts) in enumerate(cases):
        expected = pytest.raises(TransactionConflict) if conflicts else contextlib.nullcontext()
        with expected, transaction.atomic(one.name):
            one.run(f"ALTER TABLE pair ADD COLUMN c{number} integer")
            two.run(word)
            two.run(rank)
            one.catch_up()
            one.run(statement)
            two.run(write)
        two.catch_up()


def test_a_table_that_a_migration_alters_without_using_it_may_be_written_until_the_commit(cluster):
    one, two = cluster.hosts
    with transaction.atomic(one.name):
        one.run("ALTER TABLE parent RENAME TO renamed")
        two.run("INSERT INTO child VALUES (1, NULL, '')")
        one.catch_up()


def test_a_large_statement_sees_the_writes_from_before_its_lock(cluster, monkeypatch):
    one, two = cluster.hosts
    one.run("INSERT INTO worded VALUES ('a', 0), ('b', 0), ('c', 0)")
    two.catch_up()

    def wait(locks):
        two.run("INSERT INTO worded VALUES ('d', 0)")
        one.catch_up()

    monkeypatch.setattr("raftlog.backends.large_statements.LARGE_ROWS", 2)
    monkeypatch.setattr(one.interceptor.locks, "wait", wait)
    with transaction.atomic(one.name):
        assert one.run("UPDATE worded SET n = n + 1") == 4


def test_a_large_statement_that_has_lost_its_lock_conflicts(cluster, monkeypatch):
    one, two = cluster.hosts
    one.run("INSERT INTO worded VALUES ('a', 0), ('b', 0), ('c', 0)")
    two.catch_up()
    monkeypatch.setattr("raftlog.backends.large_statements.LARGE_ROWS", 2)
    with pytest.raises(TransactionConflict, match="worded"), transaction.atomic(one.name):  # noqa: PT012 (one block)
        one.run("UPDATE worded SET n = n + 1")
        two.run("INSERT INTO worded VALUES ('d', 0)")
        one.catch_up()
    assert one.apply_results[-1].kind is ApplyStatus.APPLIED  # it was not proposed


def test_an_entry_names_the_tables_that_applying_it_uses(cluster):
    host = cluster.hosts[0]
    for sql, uses in [
        ("UPDATE parent SET rank = 1", ["parent"]),
        ("INSERT INTO child VALUES (1, 1, '')", ["child", "parent"]),
        ("UPDATE child SET note = 'x'", ["child"]),
        ("DELETE FROM child", ["child"]),
        ("DELETE FROM parent", ["child", "parent"]),
    ]:
        host.run(sql)
        assert sorted({lock.table for lock in decode_write_set(cluster.entries[-1]).locking.needs}) == uses, sql
