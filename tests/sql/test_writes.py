"""One function decides whether SQL writes."""

from types import SimpleNamespace

import pytest
from psycopg.sql import SQL

from raftlog.sql.writes import may_write

QUERIES = [
    "SELECT 1",
    "/* x */ SELECT 'INSERT'",
    "-- UPDATE\nSAVEPOINT x",
    "(SELECT 1) UNION (SELECT 2)",
    "SELECT 'into'; SELECT 2;",
    "SELECT replace(name, 'a', 'b') FROM t",
    "WITH a AS (SELECT 1) SELECT * FROM a FOR UPDATE",
    "WITH a AS (SELECT id FROM t WHERE action = 'delete') SELECT * FROM a",
    "EXPLAIN DELETE FROM t",
    "EXPLAIN ANALYZE SELECT 1",
    "SET LOCAL app.tenant = 'a'",
    "",
]
WRITES = [
    "UPDATE t SET a = 1",
    "  insert into t values (1)",
    "-- SELECT\nUPDATE t SET a = 1",
    "/* SELECT */ CREATE TABLE t (a)",
    "REPLACE INTO t VALUES (1)",
    "SELECT 1; DELETE FROM t",
    "SELECT * INTO copy FROM t",
    "WITH a AS (/**/DELETE FROM t RETURNING 1) SELECT * FROM a",
    "WITH a AS (SELECT 1) DELETE FROM t",
    "EXPLAIN ANALYZE DELETE FROM t",
    "EXPLAIN (ANALYZE, BUFFERS) UPDATE t SET a = 1",
    "CALL tidy()",
    "TRUNCATE t",
]


@pytest.mark.parametrize("form", [str, str.encode, SQL], ids=["str", "bytes", "composed"])
@pytest.mark.parametrize("vendor", ["sqlite", "postgresql"])
def test_only_statements_that_can_change_the_database_are_writes(vendor, form):
    connection = SimpleNamespace(vendor=vendor, connection=None)
    assert [sql for sql in QUERIES + WRITES if may_write(form(sql), connection)] == WRITES
