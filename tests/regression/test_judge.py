"""The parts of the regression run that decide what is run and what may differ."""

from pathlib import Path

from tests.regression.expected import EXPECTED
from tests.regression.scripts import split


def test_the_compatibility_page_lists_each_expected_difference():
    page = (Path(__file__).parents[2] / "docs/compatibility.md").read_text()
    assert [each.documented for each in EXPECTED if each.documented not in page] == []


def test_a_script_is_split_as_psql_would():
    script = r"""
SELECT ';', 1::text; -- a comment;
\d note
COPY note FROM stdin;
1
\.
SELECT :variable;
SELECT 1\; SELECT 2;
CREATE FUNCTION one() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; END;"""
    assert list(split(script)) == [
        (2, "SELECT ';', 1::text", ""),
        (4, "COPY note FROM stdin", "1\n"),
        (8, "SELECT 1; SELECT 2", ""),
        (9, "CREATE FUNCTION one() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; END", ""),
    ]
