"""PostgreSQL keeps indexes, generated columns and materialized views by itself, identically on all hosts."""

from contextlib import closing

import pytest

from tests.backends.postgresql import PostgreSQLBackendCluster

pytestmark = pytest.mark.postgresql

SCHEMA = """
CREATE TABLE note (
    id integer PRIMARY KEY, title text, body text,
    length integer GENERATED ALWAYS AS (char_length(body)) STORED,
    words tsvector GENERATED ALWAYS AS (to_tsvector('english', title || ' ' || body)) STORED
);
"""
MADE = (
    "CREATE INDEX note_words ON note USING gin (words)",
    "CREATE INDEX note_body ON note USING gin (to_tsvector('simple', body))",
    "CREATE INDEX note_title ON note (lower(title))",
    "CREATE MATERIALIZED VIEW long AS SELECT id, length FROM note WHERE length > 5",
)
# Each answer comes from the index of this name, and from the rows.
SEARCHES = {
    "note_words": "SELECT id FROM note WHERE words @@ to_tsquery('english', 'brew') ORDER BY id",
    "note_body": "SELECT id FROM note WHERE to_tsvector('simple', body) @@ to_tsquery('simple', 'tea') ORDER BY id",
    "note_title": "SELECT id FROM note WHERE lower(title) = 'green' ORDER BY id",
}


def answers(raw, index, sql):
    """The rows that a search finds with the index, and those that it finds without."""
    found = []
    for scan, other in (("bitmapscan", "seqscan"), ("seqscan", "bitmapscan")):
        raw.execute(f"SET enable_{scan} = on; SET enable_indexscan = off; SET enable_{other} = off")
        plan = "".join(line for (line,) in raw.execute(f"EXPLAIN {sql}"))
        assert (index in plan) == (scan == "bitmapscan")
        found.append([key for (key,) in raw.execute(sql)])
    assert found[0] == found[1]
    return found[0]


def test_what_postgresql_derives_from_rows_follows_them_on_each_host(django_db_blocker):
    with django_db_blocker.unblock(), closing(PostgreSQLBackendCluster(2, SCHEMA)) as cluster:
        one, other = cluster.hosts
        for statement in MADE:
            one.run(statement)
        other.catch_up()
        for number, host in enumerate((one, other)):
            host.run("INSERT INTO note VALUES (%s, 'Green', 'tea is brewed')", 3 * number)
            host.run("INSERT INTO note VALUES (%s, 'Black', 'tea')", 3 * number + 1)
            host.run("INSERT INTO note VALUES (%s, 'green', 'brewing coffee')", 3 * number + 2)
            host.run("UPDATE note SET body = 'a cup' WHERE id = %s", 3 * number + 1)
            (one, other)[1 - number].catch_up()
        one.run("DELETE FROM note WHERE id = 0")
        other.run("REFRESH MATERIALIZED VIEW long")
        cluster.assert_equal()
        for host in cluster.hosts:
            raw = host.replica.connection
            found = {index: answers(raw, index, sql) for index, sql in SEARCHES.items()}
            assert found == {"note_words": [2, 3, 5], "note_body": [3], "note_title": [2, 3, 5]}
            assert raw.execute("SELECT * FROM long ORDER BY id").fetchall() == [(2, 14), (3, 13), (5, 14)]
            assert raw.execute("SELECT id FROM note WHERE length <> char_length(body)").fetchall() == []
