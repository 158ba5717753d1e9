"""The workload `sick-host` notices when the other hosts suffer, and when a call on the sick one hangs."""

import pytest

from tests.torture.nemesis import Strike
from tests.torture.sick_host import Call, judge

BEFORE = [Call("b", True, at / 10, at / 10, "") for at in range(50)]
DURING = [Call("b", True, 20 + at / 10, 20 + at / 10, "") for at in range(100)]
HANGS = Call("a", False, 9.0, 31.0, "")


@pytest.mark.parametrize(
    ("kind", "calls", "problem"),
    [
        ("disk_full", DURING, ""),
        ("disk_full", DURING[::3], "kept only 34%"),
        ("disk_full", [*DURING, Call("c", True, 21.0, 26.0, "DatabaseLocked")], "1 writes of the other hosts failed"),
        ("disk_full", [*DURING, Call("c", True, 12.0, 17.0, "DatabaseLocked")], ""),
        ("disk_full", [*DURING, HANGS], "no result after 20.0 s"),
        ("snapshot", [*DURING, HANGS], ""),
    ],
)
def test_a_run_is_judged(kind, calls, problem):
    _, problems = judge([*BEFORE, *calls], 0.0, [Strike(kind, ("a",), 10.0, 30.0, 30.0)])
    assert [problem in each for each in problems] == [True] * bool(problem)
