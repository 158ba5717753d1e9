"""SQL files hold named statements, whose placeholders stand for constants and for earlier statements."""

import re

import pytest

from raftlog.sql.files import parse_sql
from tests.architecture.source import PACKAGE

TEXT = """\
-- The heading of the file.

-- name: condition
-- A comment.
id > {{ lowest }}

-- name: query
SELECT $$a$$, $1, %s, '{{1,2}}'
    -- Another one.
WHERE {{ condition }};
"""
FILES = sorted(PACKAGE.rglob("*.sql"))


def test_a_statement_has_no_comments_placeholders_or_final_semicolon():
    assert parse_sql(TEXT, lowest=7) == {
        "condition": "id > 7",
        "query": "SELECT $$a$$, $1, %s, '{{1,2}}'\nWHERE id > 7",
    }


def test_an_unknown_placeholder_is_an_error():
    with pytest.raises(KeyError, match="lowest"):
        parse_sql(TEXT)


def test_no_comment_follows_sql_on_its_line():
    """It would be sent to the database, and at the end of a statement it would hide whatever is appended."""
    lines = [line for path in FILES for line in path.read_text().splitlines()]
    assert [line for line in lines if re.match(r" *[^ -].* -- ", line)] == []


def test_each_statement_that_a_module_names_is_in_its_file():
    for path in FILES:
        defined = re.findall(r"^-- name: (\w+)$", path.read_text(), re.MULTILINE)
        used = re.findall(r"(?<![.\w])_?SQL\[[\"'](\w+)[\"']\]", path.with_suffix(".py").read_text())
        assert len(set(defined)) == len(defined), path
        assert set(used) <= set(defined), path
