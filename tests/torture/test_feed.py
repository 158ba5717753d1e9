"""The workload `feed` finds each mistake in invented journals."""

import pytest

from tests.torture.feed import differences, judge, unexplained_resets

pytestmark = pytest.mark.parts

START = ("start", 0, "")


def changes(*indices):
    return [("change", index, f"digest {index}") for index in indices]


def test_journals_that_agree_are_in_order():
    whole = [START, *changes(1, 3, 4, 9)]
    killed = [START, *changes(1, 3, 4), ("start", 3, ""), *changes(4, 9)]
    reset = [START, *changes(1), ("reset", 4, ""), *changes(9)]
    idle = [START, *changes(1, 3, 4), ("start", 8, ""), *changes(9)]
    assert judge({"a": whole, "b": killed, "c": reset, "d": idle}) == []


@pytest.mark.parametrize(
    ("lines", "text"),
    [
        ([START, *changes(1, 4, 9)], "nothing of entry 3 between 1 and 4"),
        ([START, *changes(1, 3, 4)], "nothing of entry 9 after 4"),
        ([START, *changes(1, 3, 4, 4, 9)], "entry 4 comes again after 4"),
        ([START, *changes(1, 3), ("start", 3, ""), *changes(3, 4, 9)], "entry 3 comes again after 3"),
        ([START, *changes(1), ("start", 4, ""), *changes(9)], "nothing of entry 3 between 1 and 4, which it had saved"),
        ([START, *changes(1, 3), ("change", 4, "other"), *changes(9)], "told otherwise"),
        ([START, *changes(1, 3, 4), ("wrong", 4, "insert of a row that was there"), *changes(9)], "insert of a row"),
        ([START, ("reset", 1, ""), *changes(4, 9)], "nothing of entry 3 between 1 and 4"),
    ],
)
def test_a_gap_a_repeat_and_a_difference_are_found(lines, text):
    whole = [START, *changes(1, 3, 4, 9)]
    [problem] = judge({"a": whole, "b": lines})
    assert text in problem


@pytest.mark.parametrize(
    ("lines", "snapshots", "count"),
    [
        pytest.param([*changes(1), ("reset", 6, "")], [4], 0, id="behind the snapshot"),
        pytest.param([*changes(1), ("reset", 6, "")], [], 1, id="no snapshot"),
        pytest.param([("reset", 4, ""), ("reset", 6, "")], [4], 1, id="twice for one snapshot"),
        pytest.param([*changes(4), ("reset", 6, "")], [4], 1, id="although nothing was missed"),
        pytest.param([("reset", 3, "")], [4], 1, id="before the snapshot"),
        pytest.param([("reset", 6, "")], [4, 6], 0, id="once for two snapshots"),
        pytest.param([("reset", 4, ""), START, ("reset", 6, "")], [4], 0, id="killed before saving"),
        pytest.param(changes(4, 9), [4], 0, id="already at the snapshot"),
    ],
)
def test_a_reset_must_skip_the_entry_of_a_snapshot(lines, snapshots, count):
    assert len(unexplained_resets([START, *lines], snapshots)) == count


def test_a_mirror_that_is_not_the_database_is_found():
    database = {"t": {"1": [1, "a"], "2": [2, "b"]}}
    assert differences({"t": {"1": [1, "a"], "2": [2, "b"]}}, database) == []
    assert "2 rows" in differences({"t": {"1": [1, "b"]}}, database)[0]
