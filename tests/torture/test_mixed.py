"""The workload `mixed` finds each mistake in invented results."""

import pytest

from tests.torture.mixed import judge

LINES = ["= command a 1", "= scheduled b 0", "= migration c 0", "! command d CommandBlocked", "? command e Unknown"]


@pytest.mark.parametrize(
    ("references", "numbers", "words"),
    [
        ("ab", [1, 2], ""),
        ("abe", [1, 2, 3], ""),
        ("abb", [1, 2, 3], "more than once: b"),
        ("ab", [1, 1], "share a number"),
        ("ab", [1, 3], "follow a gap: b"),
        ("a", [1], "never took effect: b"),
        ("ab", [2, 1], "another number: a"),
        ("abd", [1, 2, 3], "although they failed: d"),
    ],
)
def test_the_judge_names_each_kind_of_mistake(references, numbers, words):
    problems = judge([line.split() for line in LINES], list(zip(references, numbers, strict=True)))
    assert [words in problem for problem in problems] == [True] * bool(words)
