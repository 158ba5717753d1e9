"""The torture test finds a host that does not write again in time."""

import pytest

from tests.torture.records import APPLIED, NOTHING, Call, Called, Ended
from tests.torture.silent_connections import judge


def write(host, at, end=APPLIED, reference="marker"):
    return Call("c1", Called(1, at, 0, "transfer", host, reference=reference), Ended(1, at, end))


@pytest.mark.parametrize(
    ("call", "is_in_time"),
    [
        (write("b", 114.0), True),
        (write("b", 116.0), False),
        (write("b", 100.5), False),
        (write("b", 110.0, NOTHING), False),
        (write("b", 110.0, reference=""), False),
    ],
    ids=["in time", "late", "before the silence was felt", "failed", "a read"],
)
def test_each_host_needs_an_acknowledged_write(call, is_in_time):
    _, violations = judge("silent_all", 100.0, "ab", [write("a", 107.0), call])
    assert violations == ([] if is_in_time else ["b did not write within 15 s of silent_all, at 100.000"])
