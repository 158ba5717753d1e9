"""A keyword that the database accepts as a name does not change what raftlog takes a statement for."""

import _sqlite3
import ctypes
import sqlite3
from contextlib import closing

import pytest

from raftlog.backends.sqlite3.sql.statements import describe
from tests.backends import postgresql

STATEMENTS = [
    "SELECT {0} FROM t",
    "SELECT a, t.{0}, 1 AS {0} FROM t",
    "SELECT * FROM {0}",
    "SELECT * FROM t {0}",
    "WITH {0} AS (SELECT 1) SELECT * FROM {0}",
    "WITH {0} (a) AS (SELECT 1) INSERT INTO t (a) SELECT * FROM {0}",
    "SAVEPOINT {0}",
    "RELEASE {0}",
    "ROLLBACK TO SAVEPOINT {0}",
    "INSERT INTO {0} ({0}) VALUES (1)",
    "UPDATE {0} SET {0} = 1",
    "DELETE FROM {0}",
    "CREATE TABLE {0} ({0} int)",
    "CREATE VIEW {0} AS SELECT 1",
    "ALTER TABLE {0} ADD COLUMN {0} int",
    "DROP TABLE {0}",
    "ANALYZE {0}",
    "CREATE VIEW v AS SELECT 2 AS {0}",
    "CREATE VIEW v AS SELECT t.{0} FROM t",
    "CREATE TABLE u AS SELECT 2 AS {0}",
    "CREATE INDEX i ON t ({0})",
    "ALTER TABLE t RENAME COLUMN a TO {0}",
]
ON_POSTGRESQL = [
    "TRUNCATE {0}",
    "LOCK {0}",
    "PREPARE {0} AS SELECT 1",
    "EXECUTE {0}",
    "LISTEN {0}",
    "DECLARE {0} CURSOR FOR SELECT 1",
    "COPY {0} TO STDOUT",
    "GRANT SELECT ON {0} TO PUBLIC",
    "CREATE MATERIALIZED VIEW v AS SELECT 2 AS {0}",
    "REFRESH MATERIALIZED VIEW public.{0}",
    "REFRESH MATERIALIZED VIEW CONCURRENTLY public.{0}",
    "CREATE FUNCTION {0}({0} int) RETURNS int RETURN 1",
    "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1 AS {0}; SELECT t.{0} FROM t; END; SELECT 1",
    "CREATE DOMAIN d AS {0}",
    "CREATE INDEX i ON public.{0} ({0}(a))",
    "DROP INDEX public.{0}",
    "ALTER TABLE t DETACH PARTITION public.{0}",
    "ALTER TABLE public.{0} DETACH PARTITION p CONCURRENTLY",
    "COMMENT ON COLUMN t.{0} IS ''",
]


def misread(statements, keywords, facts_of, is_valid):
    """Return the valid statements whose facts differ from those with an ordinary name."""
    return [
        sql
        for statement in statements
        for keyword in keywords
        if repr(facts_of(sql := statement.format(keyword)))
        != repr(facts_of(statement.format("zzz"))).replace("zzz", keyword)
        and is_valid(sql)
    ]


def sqlite_keywords():
    library = ctypes.CDLL(getattr(_sqlite3, "__file__", None))
    if not hasattr(library, "sqlite3_keyword_name"):
        pytest.skip("this build of Python does not export SQLite's functions")
    text, length = ctypes.c_void_p(), ctypes.c_int()
    for number in range(library.sqlite3_keyword_count()):
        library.sqlite3_keyword_name(number, ctypes.byref(text), ctypes.byref(length))
        yield ctypes.string_at(text, length.value).decode().lower()


def test_on_sqlite():
    def facts_of(sql):
        info = describe(sql)
        names = ("target", "columns", "savepoint", "replaces")
        return type(info), info.kind, info.word, [getattr(info, name, None) for name in names]

    def is_valid(sql):
        try:
            stock.execute(f"EXPLAIN {sql}")
        except sqlite3.OperationalError as error:
            return "no such" in str(error)
        return True

    with closing(sqlite3.connect(":memory:")) as stock:
        assert misread(STATEMENTS, list(sqlite_keywords()), facts_of, is_valid) == []


@pytest.mark.postgresql
def test_on_postgresql():
    """Some other facts differ, but only so that the statement takes a slower and more general path."""
    from raftlog.backends.postgresql.sql.statements import describe, without_concurrently

    def facts_of(sql):
        info = describe(sql)
        misses_write = info.word in ("INSERT", "UPDATE", "DELETE") and not info.has_write
        of_kind = [getattr(info, name, None) for name in ("savepoint", "inserts_into", "is_concurrent", "parts")]
        replicated = without_concurrently(sql), info.runs_prepared, info.prevents_prepare
        return info.kind, info.word, info.refusal, of_kind, misses_write, replicated

    def is_valid(sql):
        first = sql.removesuffix("; SELECT 1")  # only one statement can be prepared
        return stock.pgconn.prepare(b"", first.encode()).error_field(ord("C")) != b"42601"  # syntax_error

    with postgresql.connect(postgresql.settings(0)) as stock:
        keywords = [word for (word,) in stock.execute("SELECT word FROM pg_get_keywords()")]
        assert misread(STATEMENTS + ON_POSTGRESQL, keywords, facts_of, is_valid) == []
