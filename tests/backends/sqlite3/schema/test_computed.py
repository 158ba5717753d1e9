"""The digest covers the values that each host computes for itself: generated columns and indexes."""

import sqlite3
from contextlib import closing

import pytest

from raftlog.backends.sqlite3.schema.computed import computed_values
from raftlog.operations.divergence.cluster_digest import DIFFERENT, IDENTICAL, difference_lines, sentence
from tests.backends.comparison import Member, compared
from tests.backends.sqlite3.prices import INDEX, PLAIN, STORED, release, with_prices
from tests.backends.sqlite3.snapshots import replicated, set_applied_index

__all__ = ["release", "replicated"]  # fixtures


@pytest.mark.parametrize("index_of_others", [50, 51], ids=["same entry", "later entry"])
def test_the_digest_names_generated_values_that_differ(replicated, release, request, index_of_others):
    with_prices(replicated, STORED)
    set_applied_index(replicated, 50)
    a = Member("a", replicated.connection, request)
    assert compared(a, Member("b", replicated.connection, request))["exit_code"] == IDENTICAL
    set_applied_index(replicated, index_of_others)
    with closing(sqlite3.connect(replicated.connection.settings_dict["NAME"])) as other, other:
        other.create_function("due", 1, lambda net: net + 1, deterministic=True)
        other.execute("UPDATE price SET net = net WHERE id = 2")

    found = compared(a, *(Member(name, replicated.connection, request) for name in "bc"))

    assert (found["exit_code"], found["identical"]) == (DIFFERENT, ["b", "c"])
    (difference,) = found["differences"]
    assert difference_lines(difference, found["reference"])[1:] == ["  row 2:", "    total: 21 on b, 20 on a"]
    assert "the values computed from them differ on a." in sentence(found)


def test_the_digest_names_an_index_that_the_host_would_compute_differently(replicated, release, request):
    with_prices(replicated, PLAIN, INDEX)
    a, b = (Member(name, replicated.connection, request) for name in "ab")
    release.fee = 1
    found = compared(a, b, Member("c", replicated.connection, request))
    assert [(each["node"], each["table"]) for each in found["differences"]] == [
        ("c", "price (computed)"),
        ("c", "price"),
    ]
    assert "by_due" in difference_lines(found["differences"][1], "a")[1]


def test_expressions_and_conditions_are_read_from_the_text_of_an_index():
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(
            """CREATE TABLE "t(" (a, "desc", v AS (a + 1));
            CREATE INDEX "i,(" ON "t(" (a, substr(a, 1, 2) /* ) */ DESC, "desc" || ',)' -- x
            ) WHERE (a > 1) OR v"""
        )
        assert computed_values(connection, "t(") == {
            "index i,(, part 0": "CASE WHEN (a > 1) OR v THEN 1 END",
            "index i,(, part 2": "CASE WHEN (a > 1) OR v THEN substr(a, 1, 2) END",
            "index i,(, part 3": """CASE WHEN (a > 1) OR v THEN "desc" || ',)' END""",
            "v": '"v"',
        }
