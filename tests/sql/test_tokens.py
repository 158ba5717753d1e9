"""Keywords are found in SQL texts only where the database sees them, and not in comments, strings or quoted names."""

import pytest

from raftlog.backends.sqlite3.sql import statements as sqlite
from raftlog.sql.conditions import analyse
from raftlog.sql.tokens import Words, postgresql_tokens, sqlite_tokens


def kinds_and_texts(tokens):
    return [f"{token.kind} {token.text}" for token in tokens]


def test_each_database_has_its_own_comments_and_strings():
    nested = "/* a /* b */ ' */ x"
    assert kinds_and_texts(postgresql_tokens(nested)) == ["word X"]
    assert kinds_and_texts(sqlite_tokens(nested)) == ["other '", "other *", "other /", "word X"]
    assert kinds_and_texts(postgresql_tokens(r"E'a\'; b' $$; '$$ $x$ $$ $x$ 'it''s'")) == [
        r"string a\'; b", "string ; '", "string  $$ ", "string it's",
    ]  # fmt: skip
    assert kinds_and_texts(sqlite_tokens("""[a b] `c``d` "e""f" x'00' --;\n$y""")) == [
        "name a b", "name c`d", 'name e"f', "string 00", "other $", "word Y",
    ]  # fmt: skip
    assert kinds_and_texts(postgresql_tokens('a$1 "Ü""x" U&"d" %s %(name)s -- end')) == [
        "word A$1", 'name Ü"x', "name d", "other %s", "other %(name)s",
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("sql", "keyword"),
    [
        ("WITH a AS (SELECT 1), b (x, y) AS NOT MATERIALIZED (DELETE FROM t) INSERT INTO t SELECT 1", "INSERT"),
        ("WITH RECURSIVE replace AS (SELECT 1) SELECT * FROM replace", "SELECT"),
        ("WITH recursive AS (SELECT 1) UPDATE t SET a = 1", "UPDATE"),
        ("WITH t AS (SELECT 1) SEARCH DEPTH FIRST BY a, b SET o, u AS (SELECT 1) DELETE FROM t", "DELETE"),
        ("WITH t AS (SELECT 1) CYCLE a SET is_cycle USING path SELECT 1", "SELECT"),
        ("-- INSERT\n((/**/SELECT 'UPDATE'))", "SELECT"),
        ("", ""),
        ("WITH", ""),
    ],
)
def test_main_keyword_skips_common_table_expressions(sql, keyword):
    words = Words(postgresql_tokens(sql))
    assert words[words.main_keyword()] == keyword


COMMENTS = ("{}", "/* INSERT; */ {}", "-- CREATE\n{}", "{} /*route='x; DROP',traceparent='00-1'*/", "{} -- OR FAIL")


@pytest.mark.parametrize("comment", COMMENTS)
def test_a_comment_does_not_change_the_kind_of_a_statement(comment):
    for name in ('"s1_x1"', "s1_x1"):
        for words in ("SAVEPOINT", "RELEASE SAVEPOINT", "ROLLBACK TO SAVEPOINT", "rollback to", "Release"):
            assert sqlite.describe(comment.format(f"{words} {name}")).savepoint == "s1_x1"
    kinds = {
        "SELECT 1": sqlite.StatementKind.READ,
        "INSERT INTO t VALUES (1)": sqlite.StatementKind.WRITE,
        "CREATE TABLE t (a)": sqlite.StatementKind.SCHEMA,
        "ROLLBACK TO x": sqlite.StatementKind.ROLLBACK_TO,
        "ROLLBACK": sqlite.StatementKind.ROLLBACK,
        "EXPLAIN INSERT INTO t VALUES (1)": sqlite.StatementKind.EXPLAIN,
    }
    for sql, kind in kinds.items():
        assert sqlite.describe(comment.format(sql)).kind is kind
    one = 'UPDATE "t" SET "a" = ? WHERE "t"."id" = ?'
    assert analyse(comment.format(one), "?") == analyse(one, "?") is not None


@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE t SET a = 'INSERT OR FAIL' WHERE b OR fail",
        "INSERT INTO t VALUES ('OR ROLLBACK')",
        'INSERT OR IGNORE INTO "or fail" VALUES (1)',
    ],
)
def test_keywords_in_strings_and_names_are_ignored(sql):
    assert sqlite.describe(sql).kind is sqlite.StatementKind.WRITE


def test_insert_or_fail_is_refused_in_any_spelling():
    with pytest.raises(ValueError, match="OR FAIL"):
        sqlite.describe("/**/ INSERT/**/OR /* x */ FAIL INTO t VALUES (1)")
    assert type(sqlite.describe("INSERT OR/**/REPLACE INTO t VALUES (1)")) is sqlite.WriteInfo


def test_a_condition_in_a_comment_is_ignored():
    """With the comment's condition, the statement would seem to read a single row."""
    sql = 'DELETE FROM "t" WHERE "t"."a" > 1 -- WHERE "t"."id" = ?'
    assert analyse(sql, "?").sources == (("t", ()),)
    assert analyse('UPDATE "t" SET "a" = 1 /* " WHERE "t"."id" = ? */', "?").sources == (("t", ()),)
    assert analyse(sql.replace("?", "%s"), "%s") is None


def test_insert_target_names_the_table_and_its_columns():
    for sql in (
        """INSERT /**/ INTO main."T" (id, "Name") VALUES (1, 'x')""",
        "WITH a AS (SELECT 1) INSERT OR IGNORE INTO t AS u (ID, name) SELECT 1, 2",
    ):
        assert Words(sqlite_tokens(sql)).insert_target() == ("t", {"id", "name"})
    assert Words(sqlite_tokens("REPLACE INTO t VALUES (1)")).insert_target() == ("t", set())
    assert Words(sqlite_tokens("INSERT INTO t (SELECT 1)")).insert_target() == ("t", set())


@pytest.mark.parametrize(
    ("sql", "table"),
    [
        ('INSERT OR IGNORE INTO main."Note" (a) VALUES (1)', "note"),
        ("WITH x AS (SELECT 1) REPLACE INTO note SELECT * FROM x", "note"),
        ("UPDATE OR REPLACE note SET a = 1", "note"),
        ("UPDATE main . [a b] SET a = 1", "a b"),
        ("DELETE FROM note WHERE a IN (SELECT a FROM other)", "note"),
        ("SELECT 'DELETE FROM note'", ""),
    ],
)
def test_the_table_to_which_a_statement_writes_is_found(sql, table):
    assert Words(sqlite_tokens(sql)).write_target() == table
