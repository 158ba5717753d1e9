"""Connections of one process share what they know of tables, and none of them learns what is not so for it."""

import threading
from contextlib import closing

import pytest
from django.db import connections, transaction

from raftlog.backends.postgresql import known
from raftlog.backends.postgresql.known import MAX_DATABASES, Newest
from raftlog.backends.postgresql.table_schema import Schema
from tests.backends.postgresql import SCHEMA, Cluster


@pytest.fixture
def hosts(django_db_blocker):
    with django_db_blocker.unblock(), closing(Cluster(2)) as cluster:
        cluster.hosts[0].run(SCHEMA)
        cluster.assert_equal()
        cluster.hosts[0].run("INSERT INTO worded VALUES ('first', 1)")
        yield cluster.hosts
        cluster.assert_equal()  # so every write of every test was captured


@pytest.fixture
def host(hosts):
    return hosts[0]


def table_schema(host, table="worded"):
    """The shape of a table, as the next transaction of a new connection sees it."""
    host.connection.close()
    with transaction.atomic(host.name):
        host.run("SELECT 1")
        interceptor = host.interceptor
        with interceptor.internal():
            return interceptor.schema.table(table)


def test_a_new_connection_writes_without_asking_for_tables(host, monkeypatch):
    host.run("INSERT INTO parent (name) VALUES ('first')")
    host.connection.close()
    asking, rows = [], Schema._rows
    monkeypatch.setattr(Schema, "_rows", lambda schema, *given: asking.append(schema) or rows(schema, *given))
    host.run("INSERT INTO parent (name) VALUES ('second')")
    assert host.interceptor.schema not in asking
    host.interceptor.schema.forget()
    with host.interceptor.internal():
        host.interceptor.schema.table("parent")
    assert host.interceptor.schema in asking


def test_a_migration_of_another_host_between_two_connections_is_noticed(hosts):
    host, other = hosts
    before = table_schema(host)
    assert table_schema(host) is before
    host.connection.close()
    other.catch_up()
    other.run("ALTER TABLE worded DROP COLUMN n; ALTER TABLE worded ADD COLUMN more text")
    host.catch_up()
    host.run("INSERT INTO worded VALUES ('after', 'more')")
    assert table_schema(host).columns == ("word", "more")


def test_a_schema_that_is_rolled_back_was_never_seen_by_others(host):
    before = table_schema(host)
    with transaction.atomic(host.name):
        host.run("ALTER TABLE worded ADD COLUMN more text")
        host.run("INSERT INTO worded VALUES ('lost', 1, 'x')")
        with host.interceptor.internal():
            assert host.interceptor.schema.table("worded").columns == ("word", "n", "more")
        transaction.set_rollback(True, using=host.name)
    assert table_schema(host) is before


def test_a_schema_that_a_function_changed_and_lost_was_never_seen_by_others(host):
    """The same statement sets a sequence, for which raftlog looks at the table behind it."""
    host.run(
        "CREATE FUNCTION alter_it() RETURNS int LANGUAGE plpgsql AS "
        "$$ BEGIN ALTER TABLE parent ADD COLUMN more text; RETURN 7; END $$"
    )
    host.connection.close()
    with transaction.atomic(host.name):
        host.run("SELECT setval('parent_id_seq', alter_it())")
        transaction.set_rollback(True, using=host.name)
    assert table_schema(host, "parent").columns == ("id", "name", "rank")


def test_threads_with_a_connection_each_load_the_same_shape(host):
    host.run("CREATE TABLE another (id int PRIMARY KEY)")
    together, found = threading.Barrier(4), []

    def load():
        with transaction.atomic(host.name), closing(connections[host.name]) as connection:
            connection.cursor().execute("SELECT 1")
            interceptor = connection.connection.interceptor
            together.wait(60)
            with interceptor.internal():
                found.append(interceptor.schema.table("another"))

    threads = [threading.Thread(target=load) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(found) == 4
    assert len(set(map(id, found))) == 1


def test_another_host_s_tables_are_others(hosts):
    one, other = hosts
    other.catch_up()
    assert table_schema(one) is not table_schema(other)


def test_an_older_snapshot_gets_a_value_of_its_own():
    newest = Newest(dict)
    held = newest.after(5)
    held["x"] = 1
    assert newest.after(4) == {}
    assert newest.after(5) is held
    assert newest.after(6) == {}
    assert newest.after(6) is not newest.after(5)


def test_an_installed_snapshot_is_another_database():
    """It brings another table of positions. So does a database that was dropped and made again under its name."""
    log = object()
    first = known.note(log, "16385 1.5", positions_table=20_001)
    assert known.find(log, "16385 1.5", positions_table=20_001) is first
    assert known.find(log, "16385 1.5", positions_table=20_002) is None
    assert known.find(object(), "16385 1.5", positions_table=20_001) is None
    for number in range(MAX_DATABASES + 1):
        known.note(log, str(number), positions_table=1)
    assert len(known._databases) <= MAX_DATABASES
