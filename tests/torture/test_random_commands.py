"""The workload `random-commands` finds each mistake in invented results."""

import pytest

from tests.torture.random_commands import judge

LINES = [["?", "a"], ["=", "a", "1"], ["?", "b"], ["!", "b", "CommandFailed"], ["?", "unknown"]]
ROW = ("a", "1")


@pytest.mark.parametrize(
    ("rows", "hooks", "counted", "words"),
    [
        ([ROW, ("unknown", "2")], ["a"], 2, ""),
        ([ROW, ROW], [], 2, "more than once: a"),
        ([], [], 0, "lack the row that their caller got: a"),
        ([("a", "2")], [], 1, "lack the row that their caller got: a"),
        ([ROW, ("b", "2")], [], 2, "although they failed: b"),
        ([ROW], ["a", "a"], 1, "a hook twice, or without a commit: a"),
        ([ROW], ["b"], 1, "a hook twice, or without a commit: b"),
        ([ROW], [], 2, "the counter says 2"),
    ],
)
def test_the_judge_names_each_kind_of_mistake(rows, hooks, counted, words):
    assert [words in problem for problem in judge(LINES, rows, hooks, counted)] == [True] * bool(words)
