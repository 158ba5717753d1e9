"""The workload `scheduled` finds each mistake in invented results."""

import pytest

from tests.torture.scheduled import judge

HISTORIES = {
    "plain": ["scheduling", "scheduled"],
    "unknown": ["scheduling"],
    "undone": ["rolled-back"],
    "cancelled": ["scheduling", "scheduled", "cancelling", "cancelled"],
    "late": ["scheduling", "scheduled", "cancelling", "too-late"],
    "perhaps": ["scheduling", "scheduled", "cancelling"],
}
LINES = [[event, reference] for reference, events in HISTORIES.items() for event in events]
ROWS = [("plain", 0.0), ("late", 0.1)]


@pytest.mark.parametrize(
    ("rows", "left", "words"),
    [
        (ROWS, [], ""),
        ([*ROWS, ("unknown", 1.0), ("perhaps", 1.0)], [], ""),
        ([*ROWS, ("plain", 1.0)], [], "more than once: plain"),
        ([*ROWS, ("unknown", -0.001)], [], "ran early: unknown"),
        ([*ROWS, ("cancelled", 1.0)], [], "were cancelled: cancelled"),
        ([*ROWS, ("undone", 1.0)], [], "were rolled back: undone"),
        ([], [], "never took effect: late, plain"),
        (ROWS, ["unknown"], "still stored: unknown"),
    ],
)
def test_the_judge_names_each_kind_of_mistake(rows, left, words):
    assert [words in problem for problem in judge(LINES, rows, left)] == [True] * bool(words)
