"""No write to a table that another program has created is acknowledged. Rule: replicated tables."""

import pytest
from django.db import transaction

from raftlog.exceptions import NotReplicable

pytestmark = [pytest.mark.postgresql, pytest.mark.long("integration")]

LOGGED = """
CREATE TABLE event (n int) PARTITION BY LIST (n);
CREATE TABLE event_1 PARTITION OF event FOR VALUES IN (1);
CREATE FUNCTION write_by_hand() RETURNS void LANGUAGE plpgsql AS 'BEGIN INSERT INTO by_hand VALUES (1); END'"""
BY_HAND = "CREATE TABLE by_hand AS SELECT 0 AS n; CREATE TABLE event_2 PARTITION OF event FOR VALUES IN (2)"
TRIGGERS = "SELECT count(*) FROM pg_trigger WHERE tgrelid IN ('by_hand'::regclass, 'event_2'::regclass)"


@pytest.fixture
def server(hosts):
    """Another program's connection to the primary's server, on which it has created two tables."""
    hosts[0].run(LOGGED)
    connection = hosts[0].replica.connection
    connection.execute(BY_HAND)
    yield connection
    assert connection.execute("SELECT n FROM by_hand UNION ALL TABLE event_2").fetchall() == [(0,)]
    assert connection.execute(TRIGGERS).fetchall() == [(0,)]
    connection.execute("DROP TABLE by_hand, event_2")


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO by_hand VALUES (1)",
        "UPDATE by_hand SET n = 1",
        "DELETE FROM by_hand",
        "TRUNCATE by_hand",
        "INSERT INTO event VALUES (1), (2)",
        "UPDATE event SET n = 2",
        "SELECT write_by_hand()",
    ],
)
@pytest.mark.parametrize("is_atomic", [False, True])
def test_a_write_that_reaches_such_a_table_is_rolled_back(hosts, server, sql, is_atomic):
    _, other = hosts
    other.run("INSERT INTO event VALUES (1)")  # the next write in autocommit mode can take the short path
    write = transaction.atomic(other.alias)(other.run) if is_atomic else other.run
    with pytest.raises(NotReplicable, match=r"(by_hand|event_2), which"):
        write(sql)
    assert other.run("TABLE event") == [(1,)]


@pytest.mark.parametrize(
    "sql", ["ALTER TABLE by_hand ADD m int", "DROP TABLE by_hand", "ALTER TABLE event ADD m int", "DROP TABLE event"]
)
def test_a_schema_statement_that_uses_such_a_table_is_refused(hosts, server, sql):
    with pytest.raises(NotReplicable, match="which another program has created"):
        hosts[0].run(sql)


def test_other_tables_can_still_be_created_and_written(hosts, server):
    one, other = hosts
    one.run("CREATE TABLE note (n int); INSERT INTO note VALUES (1); INSERT INTO event VALUES (1)")
    other.catch_up()
    assert other.run("TABLE note") == [(1,)]


def test_a_restart_of_the_node_does_not_adopt_such_a_table(hosts, server):
    hosts[0].replica.applier.make_tables()


def test_pg_cron_is_refused(hosts):
    with pytest.raises(NotReplicable, match=r"cron.schedule_in_database\(\)"):
        hosts[0].run('CREATE EXTENSION IF NOT EXISTS "pg_cron"')
