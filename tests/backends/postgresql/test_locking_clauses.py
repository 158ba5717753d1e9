"""The locks that SQL text asks for."""

import pytest

from raftlog.backends.postgresql.locking_clauses import (
    KEY_SHARE,
    NO_KEY_UPDATE,
    SHARE,
    UPDATE,
    named_by_lock,
    query_for_targets,
    requests_in_code,
)
from raftlog.backends.postgresql.statements import describe
from raftlog.runtime.lock_modes import LockMode


@pytest.mark.parametrize(
    ("sql", "sources"),
    [
        ('SELECT "t"."a" FROM "t" WHERE "t"."id" = %s LIMIT 21 FOR UPDATE', [("t", '"t"', UPDATE)]),
        ("select * from only Shop.T for no key update skip locked;", [("t", "Shop.T", NO_KEY_UPDATE)]),
        ("SELECT a IS DISTINCT FROM b, extract(day FROM c) FROM t AS x FOR SHARE", [("t", "x", SHARE)]),
        ('SELECT 1 FROM "t" LEFT OUTER JOIN "t" T3 ON (f(a, b)) FOR UPDATE OF T3', [("t", "T3", UPDATE)]),
        ("SELECT 1 FROM t, u, v FOR KEY SHARE OF t, u FOR UPDATE OF u", [("t", "t", KEY_SHARE), ("u", "u", UPDATE)]),
        ("SELECT 1 FROM t WHERE id IN (SELECT id FROM u) ORDER BY a, b FOR UPDATE", [("t", "t", UPDATE)]),
        ("SELECT 1 FROM t JOIN (SELECT 1) s ON true FOR UPDATE", []),
        ("SELECT 1 FROM t, unnest(a) FOR UPDATE", []),
        ("SELECT 1 FROM t WHERE id IN (SELECT id FROM u FOR SHARE) FOR UPDATE", []),
        ("WITH t AS (SELECT 1) SELECT 1 FROM t FOR UPDATE", []),
        ("SELECT FROM t FOR UPDATE", []),
    ],
)
def test_only_a_plain_query_can_identify_its_own_rows(sql, sources):
    requests = describe(sql).requests
    assert requests.rows is not None
    assert list(requests.sources) == sources


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT 'FOR UPDATE', 'pg_advisory_lock(1)', substring(a FOR 2) FROM t -- FOR SHARE",
        "CREATE POLICY p ON t FOR UPDATE USING (true)",
        "PREPARE p AS SELECT * FROM t FOR UPDATE",
    ],
)
def test_other_uses_of_the_words_ask_for_nothing(sql):
    assert not describe(sql).requests


def test_the_strings_of_a_function_count_because_it_may_execute_them():
    requests = requests_in_code("BEGIN EXECUTE 'SELECT pg_try_advisory_lock(1) FROM t FOR SHARE'; LOCK TABLE t; END")
    assert requests[:4] == (SHARE, True, True, True)


@pytest.mark.parametrize(
    ("sql", "alias", "rest"),
    [
        ('DELETE FROM "t" WHERE "t"."id" IN (1) -- why', '"t"', '"t" WHERE "t"."id" IN (1)'),
        ("delete from only shop.t using u returning *;", "t", "only shop.t, u WHERE true"),
        ("UPDATE t * SET a = b IS DISTINCT FROM (SELECT c FROM u WHERE d)", "t", "t * WHERE true"),
        (
            "UPDATE t AS x SET a = 1 FROM u JOIN v USING (b) WHERE c RETURNING a",
            "x",
            "t AS x, u JOIN v USING (b) WHERE c",
        ),
    ],
)
def test_a_write_has_a_query_for_its_rows(sql, alias, rest):
    query, source = query_for_targets(sql)
    assert (source.alias, query.partition(" FROM ")[2]) == (alias, rest)


def test_a_lock_statement_names_its_tables_and_mode():
    assert named_by_lock('lock only a . "B", mode * in share row exclusive mode;') == (
        ['a."B"', "mode"],
        LockMode.SHARE_ROW_EXCLUSIVE,
    )
    assert named_by_lock("LOCK TABLE t") == (["t"], LockMode.ACCESS_EXCLUSIVE)
    for end in ("", ";", " NOWAIT"):
        assert named_by_lock(f"LOCK t IN SHARE MODE{end}") == (["t"], LockMode.SHARE)
    assert named_by_lock("LOCK t IN SOME MODE") is named_by_lock("SELECT locks_a_table()") is None
