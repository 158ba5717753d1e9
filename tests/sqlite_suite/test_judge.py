"""The parts of the run that decide what is run and what may differ."""

from pathlib import Path

from tests.regression.play import Finding
from tests.sqlite_suite.expected import DIFFERENT, REFUSED, is_expected
from tests.sqlite_suite.scripts import split


def test_the_compatibility_page_lists_each_expected_refusal_and_difference():
    page = (Path(__file__).parents[2] / "docs/compatibility.md").read_text()
    assert [each.documented for each in REFUSED + DIFFERENT if each.documented not in page] == []


def test_another_refusal_and_other_rows_are_not_expected():
    assert not is_expected(Finding("refused", 1, "INSERT INTO note VALUES (1)", "a new reason"))
    assert not is_expected(Finding("differs", 1, "INSERT INTO note VALUES (1)", "raftlog, stock: {'note': [[], [1]]}"))


def test_a_file_is_split_into_parts_and_statements():
    script = """
do_execsql_test 1.0 {
  SELECT ';'; -- a comment
  SELECT $variable;
} {;}
reset_db
execsql { CREATE TRIGGER made AFTER INSERT ON note BEGIN SELECT 1; END }"""
    assert split(script) == [[(2, "SELECT ';'")], [(7, "CREATE TRIGGER made AFTER INSERT ON note BEGIN SELECT 1; END")]]
