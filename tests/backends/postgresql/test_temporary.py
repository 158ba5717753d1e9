"""Temporary tables behave as on the stock backend, and no other host sees them."""

from contextlib import closing

import pytest
from django.db import transaction

from raftlog.exceptions.database import NotReplicable
from raftlog.sql import large_statements
from tests.backends.postgresql import SCHEMA, PostgreSQLBackendCluster, connect, settings

pytestmark = [pytest.mark.postgresql, pytest.mark.long("integration")]

WRITE = "INSERT INTO plain (a) VALUES ('permanent')"
STATE = """
SELECT relname, relkind,
    ARRAY(SELECT concat_ws(' ', attname, format_type(atttypid, atttypmod), attnotnull, attcollation)
        FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum),
    ARRAY(SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = c.oid ORDER BY 1),
    CASE WHEN relkind IN ('r', 'S') THEN query_to_xml(CASE relkind WHEN 'S' THEN 'SELECT last_value, is_called FROM '
        ELSE 'SELECT t::text FROM ' END || oid::regclass || ' t ORDER BY 1', true, true, '')::text END
FROM pg_class c WHERE relnamespace = pg_my_temp_schema() OR relname IN ('plain', 'worded', 'parent')
ORDER BY relname, relpersistence"""

# Each is a list of transactions.
SCRIPTS = {
    "rows": [
        "CREATE TEMP TABLE t (id serial PRIMARY KEY, n numeric(5, 2), m numeric GENERATED ALWAYS AS (2 * n) STORED);"
        "INSERT INTO t (n) VALUES (1), (2), (NULL)",
        "UPDATE t SET n = 7 WHERE id = 1; DELETE FROM t WHERE id = 2; SELECT * FROM t FOR UPDATE",
        "INSERT INTO t (n) VALUES (3); INSERT INTO worded SELECT id::text, n FROM t",
        "TRUNCATE t RESTART IDENTITY; INSERT INTO t (n) VALUES (4)",
        "DROP TABLE t",
    ],
    "queries": [
        "INSERT INTO worded VALUES ('a', 1), ('b', 2);"
        'CREATE TEMP TABLE "T t" AS WITH gone AS (DELETE FROM worded RETURNING *) SELECT word COLLATE "C", n FROM gone',
        'SELECT n + 1 AS m INTO TEMP u FROM "T t"; CREATE TABLE pg_temp.v (LIKE parent INCLUDING ALL)',
        'CREATE TEMP TABLE IF NOT EXISTS u AS SELECT 1; INSERT INTO v (name) SELECT word FROM "T t"; ANALYZE v',
        "INSERT INTO v (name) VALUES ('c'); DROP TABLE u, \"T t\"",
    ],
    "on commit": [
        "CREATE TEMP TABLE gone (id serial, n int) ON COMMIT DROP; INSERT INTO gone (n) VALUES (1);"
        "CREATE TEMP TABLE emptied ON COMMIT DELETE ROWS AS SELECT 'on commit drop' AS a; CREATE INDEX ON gone (n)",
        "INSERT INTO emptied VALUES ('b'); INSERT INTO worded SELECT a, 1 FROM emptied",
        "CREATE TEMP TABLE kept AS SELECT 'on commit drop' AS a",
    ],
    "changes": [
        "CREATE TEMP TABLE t (a int PRIMARY KEY, b text); INSERT INTO t VALUES (1, NULL), (2, 'x')",
        "UPDATE t SET b = '5'; ALTER TABLE t ALTER b SET NOT NULL, ALTER b TYPE int USING b::int;"
        "ALTER TABLE t RENAME TO u; CREATE UNIQUE INDEX by_both ON u (a, b)",
        "CREATE TEMP TABLE t (a int REFERENCES u ON DELETE CASCADE); INSERT INTO t VALUES (1), (2)",
        "UPDATE u SET b = 6; DROP INDEX by_both",
        "DELETE FROM u WHERE a = 1; CREATE TEMP SEQUENCE s; SELECT nextval('s')",
        "DISCARD TEMP; CREATE TEMP TABLE t AS SELECT 1 AS one",
    ],
    "savepoints": [
        "CREATE TEMP TABLE t AS SELECT 1 AS a; SAVEPOINT s; DROP TABLE t; CREATE TEMP TABLE u (a int); ROLLBACK TO s;"
        "CREATE TEMP TABLE v AS SELECT 2 AS a",
        "SAVEPOINT s; DELETE FROM t; ROLLBACK TO s; SET LOCAL datestyle = 'SQL, DMY';"
        "CREATE TEMP TABLE w AS SELECT date '2020-01-02' AS day",
    ],
    "a name that hides a table": [
        "CREATE TEMP TABLE worded (a int); INSERT INTO worded VALUES (1); CREATE VIEW v AS TABLE worded",
        "DROP TABLE worded CASCADE",
    ],
    "migration": [
        "CREATE TABLE old (a int); INSERT INTO old VALUES (1)",
        "CREATE TEMP TABLE t (LIKE old); INSERT INTO t SELECT * FROM old; DROP TABLE old;"
        "ALTER TABLE worded ADD m int; INSERT INTO worded SELECT 'a', a, a FROM t; DROP TABLE t",
    ],
}


@pytest.fixture
def database(django_db_blocker):
    with django_db_blocker.unblock(), closing(PostgreSQLBackendCluster(2, SCHEMA)) as cluster:
        follower = cluster.hosts[1]
        follower.entries, follower.assert_equal = cluster.entries, cluster.assert_equal
        yield follower


@pytest.mark.parametrize("beside", ["", WRITE], ids=["alone", "with an entry"])
@pytest.mark.parametrize("name", SCRIPTS)
def test_transactions_leave_what_they_do_on_the_stock_backend(database, name, beside):
    with connect(settings(2, SCHEMA)) as stock:
        for script in SCRIPTS[name]:
            with transaction.atomic(database.alias), stock.transaction():
                for sql in filter(None, [*script.split(";"), beside]):
                    database.run(sql), stock.execute(sql)
            assert database.run(STATE) == stock.execute(STATE).fetchall(), script
    database.assert_equal()
    assert not database.replica.connection.execute("SELECT pg_my_temp_schema()").fetchone()[0]


def test_statements_on_temporary_tables_alone_need_no_entry(database):
    database.run("CREATE TEMP TABLE t AS SELECT %s AS a", "5%")
    database.run("CREATE INDEX CONCURRENTLY ON t (a)")
    with database.connection.cursor() as cursor, cursor.copy("COPY t FROM STDIN") as copy:
        copy.write_row(["b"])
    assert database.run("UPDATE t SET a = a || '!'") == 2
    assert database.run("SELECT a FROM t ORDER BY a") == [("5%!",), ("b!",)]
    assert len(database.entries) == 1  # the one that chose the primary


def test_a_large_statement_that_reads_one_is_replicated_as_rows(database, monkeypatch):
    monkeypatch.setattr(large_statements, "LARGE_ROWS", 5)
    database.run("CREATE TEMP TABLE t AS SELECT n FROM generate_series(1, 20) AS n")
    assert database.run("INSERT INTO worded (word, n) SELECT n::text, n FROM t") == 20
    database.assert_equal()


def test_a_function_may_use_one_until_the_commit(database):
    database.run(
        "CREATE FUNCTION staged() RETURNS void LANGUAGE plpgsql AS $$ BEGIN CREATE TEMP TABLE t ON COMMIT DROP AS "
        "SELECT 'a' AS a; INSERT INTO plain SELECT a FROM t; END $$"
    )
    database.run("SELECT staged()"), database.run("SELECT staged()")
    assert database.run("SELECT count(*) FROM plain") == [(2,)]
    database.assert_equal()


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TEMP TABLE u () INHERITS (plain)",
        "CREATE TABLE u AS SELECT * FROM t",
        "CREATE INDEX t ON plain (a)",
        "DROP TABLE t, plain",
    ],
)
def test_what_other_hosts_could_not_follow_is_refused_and_the_transaction_continues(database, sql):
    with transaction.atomic(database.alias):
        database.run("CREATE TEMP TABLE t AS SELECT 1 AS a")
        with pytest.raises(NotReplicable):
            database.run(sql)
    assert database.run("SELECT a, to_regclass('u') FROM t") == [(1, None)]
    assert len(database.entries) == 1  # the one that chose the primary
