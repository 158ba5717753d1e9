"""PostgreSQL cannot prepare a transaction that has used postgres_fdw, so raftlog refuses one that writes."""

from contextlib import closing, nullcontext

import pytest
from django.db import transaction

from raftlog.exceptions.database import NotReplicable
from tests.backends import postgresql

pytestmark = pytest.mark.postgresql

LEGACY = """
CREATE EXTENSION postgres_fdw;
CREATE SERVER other FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '{HOST}', port '{PORT}', dbname '{NAME}');
CREATE USER MAPPING FOR CURRENT_USER SERVER other;
CREATE FOREIGN TABLE legacy (word text) SERVER other"""


@pytest.fixture
def host(django_db_blocker):
    other = postgresql.settings(2, "CREATE TABLE legacy AS SELECT 'old' AS word")
    schema = postgresql.SCHEMA + LEGACY.format(**other)
    with django_db_blocker.unblock(), closing(postgresql.PostgreSQLBackendCluster(1, schema)) as cluster:
        yield cluster.primary


@pytest.mark.parametrize(
    "statements",
    [
        ["TABLE legacy", "INSERT INTO worded VALUES ('new')"],
        ["INSERT INTO worded SELECT word FROM legacy"],
        ["INSERT INTO legacy VALUES ('new')", "INSERT INTO worded VALUES ('new')"],
    ],
)
def test_a_transaction_that_uses_a_foreign_table_and_writes_is_refused(host, statements):
    block = transaction.atomic(using=host.alias) if len(statements) > 1 else nullcontext()

    def run():
        with block:
            for sql in statements:
                host.run(sql)

    with pytest.raises(NotReplicable, match=r"postgres_fdw table.*another alias"):
        run()
    with transaction.atomic(using=host.alias):
        assert host.run("TABLE legacy") == [("old",)]
        assert host.run("TABLE worded") == []


def test_a_single_write_to_a_foreign_table_runs_once_unless_it_also_changes_a_local_one(host):
    host.run("INSERT INTO worded VALUES ('local')")  # from now on, a write is prepared by the message that runs it
    with pytest.raises(NotReplicable, match="postgres_fdw table"):
        host.run("UPDATE worded SET word = legacy.word FROM legacy")
    host.run("INSERT INTO legacy VALUES ('single')")
    assert host.run("TABLE legacy") == [("old",), ("single",)]
    assert host.run("SELECT word FROM worded") == [("local",)]
