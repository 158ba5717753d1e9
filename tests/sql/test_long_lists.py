"""A long list costs an analysis no more tokens than a short one, and gives the result of the whole text."""

import re

import pytest

from raftlog.backends.sqlite3.sql import statements as sqlite
from raftlog.sql import conditions, long_lists, tokens
from raftlog.sql.long_lists import shorten_lists

PLACEHOLDERS = [pytest.param("%s", marks=pytest.mark.parts), "?"]  # PostgreSQL's and SQLite's
NOW = "STRFTIME('%Y-%m-%d %H:%M:%f', 'NOW')"
# In these statements, <item> stands for a list of that item, and {branch} for the branches of a CASE.
OF_DJANGO = [
    'INSERT INTO "t" ("a", "b") VALUES <(?, ?)> RETURNING "t"."id"',
    'INSERT OR IGNORE INTO "t" ("a", "b") VALUES <(?, ?)>',
    'INSERT INTO "t" ("a") VALUES <(?)> ON CONFLICT("a") DO UPDATE SET "b" = ?',
    'INSERT INTO "t" ("a", "b") VALUES <(?, ?)>, <(?, DEFAULT), (NULL, ?::varchar(30)[])>',
    f'INSERT INTO "t" ("a", "b") VALUES <(?, {NOW})>',
    'DELETE FROM "t" WHERE "t"."a" IN (<?>)',
    'SELECT 1 FROM "t" WHERE "t"."a" = ? AND "t"."b" IN (<?>) AND ("t"."c" IN (<?>) OR "t"."d" = ?)',
    'UPDATE "t" SET "a" = CASE {WHEN ("t"."id" = ?) THEN ? }ELSE NULL END WHERE "t"."id" IN (<?>)',
]
UNUSUAL = [
    *(
        f'INSERT INTO "t" ("a") VALUES <(?)>, ({value}), <(?)>'
        for value in ("NULL", "changes()", "nextval('s')", "pg_advisory_lock(?)", "(SELECT a FROM u)", "?7", "?); --")
    ),
    'INSERT INTO "VALUES <(?)>" ("a") VALUES <(?)>',
    'SAVEPOINT "IN (<?>)"',
    "SELECT * FROM 'IN (<?>)'",
    "SELECT * FROM [VALUES <(?)>]",
    "SELECT $a$ VALUES <(?)> $a$",
    'SELECT "{WHEN ("t"."id" = ?) THEN ? }"',
    'SELECT 1 FROM "t" /* IN (<?>) */ WHERE "t"."a" IN (<?>) AND "t"."b" = ? -- VALUES <(?)>',
    'SELECT 1 FROM "t" WHERE "t"."a" IN (VALUES <(?)>) AND "t"."b" = ?',
]


def short_text(placeholder, sql):
    return shorten_lists(sql, placeholder).sql


def expand(template, placeholder, length):
    sql = re.sub(r"<(.*?)>", lambda item: ", ".join([item[1]] * length), template)
    return re.sub(r"{(.*?)}", lambda branch: branch[1] * length, sql).replace("?", placeholder)


def analyses(sql, placeholder):
    """Return what each analysis finds, without its cache."""
    for cached in (conditions.analyse, long_lists._has_quoted_list):
        cached.cache_clear()
    if placeholder == "?":
        return sqlite.describe(sql), conditions.analyse(sql, placeholder)
    from raftlog.backends.postgresql.sql import statements as postgresql  # an optional part

    postgresql._describe.cache_clear()
    return postgresql.describe(sql), conditions.analyse(sql, placeholder)


@pytest.mark.parametrize("placeholder", PLACEHOLDERS)
@pytest.mark.parametrize("template", OF_DJANGO + UNUSUAL)
def test_the_short_text_gives_the_result_of_the_whole_text(template, placeholder, monkeypatch):
    sql = expand(template, placeholder, 200)
    found = analyses(sql, placeholder)
    monkeypatch.setattr(long_lists, "_LONG_TEXT", len(sql))
    assert found == analyses(sql, placeholder)


@pytest.mark.parametrize("placeholder", PLACEHOLDERS)
@pytest.mark.parametrize("template", OF_DJANGO)
def test_a_longer_list_takes_no_more_tokens(template, placeholder, monkeypatch):
    made, token_class = [], tokens.Token

    def counted(*fields):
        made.append(fields)
        return token_class(*fields)

    def count(length):
        made.clear()
        analyses(expand(template, placeholder, length), placeholder)
        return len(made)

    monkeypatch.setattr(tokens, "Token", counted)
    assert 0 < count(200) == count(1_000)


@pytest.mark.parametrize("placeholder", ["%s", "?"])
def test_long_lists_of_any_length_have_the_same_short_text(placeholder):
    def query(length):
        return f"SELECT 1 FROM t WHERE a IN ({', '.join([placeholder] * length)}) AND b"

    assert short_text(placeholder, query(5_000)) == short_text(placeholder, query(5_001)) == query(2)
    assert short_text(placeholder, query(3)) == query(3)


@pytest.mark.parametrize("placeholder", ["%s", "?"])
def test_the_branches_of_a_bulk_update_of_any_length_have_the_same_short_text(placeholder):
    def update(*values):
        branches = "".join(f'WHEN ("t"."id" = {placeholder}) THEN {value} ' for value in values)
        return f'UPDATE "t" SET "a" = CASE {branches}ELSE NULL END'

    short = update(placeholder, placeholder)
    assert (
        short_text(placeholder, update(*[placeholder] * 500))
        == short_text(placeholder, update(*[placeholder, "NULL"] * 300))
        == short
    )
    with_call = update(*[placeholder] * 50, "nextval('s')", *[placeholder] * 50)
    assert short_text(placeholder, with_call) == update(
        placeholder, placeholder, "nextval('s')", placeholder, placeholder
    )
