"""The torture test notices a sick primary that stays, and one that moves too often."""

import itertools

import pytest

from tests.torture import records
from tests.torture.records import Call, Called, Ended
from tests.torture.schedule import BY_NAME, COMMON, SICK_PRIMARY_KINDS, SICK_PRIMARY_SPACING, Schedule
from tests.torture.sick_primaries import Episode, judge


def write(host, acknowledged_at):
    call = Call("c1", Called(1, 2.0, 0, "insert", host, reference="c1-1"))
    call.ended = Ended(1, acknowledged_at, records.APPLIED)
    return call


@pytest.mark.parametrize(
    ("moves", "written_at", "is_broken"),
    [([(6.0, "b")], 7.0, False), ([], 7.0, True), ([(6.0, "b")], 16.0, True), ([(6.0, "b")], 5.0, True)],
)
def test_each_other_host_must_write_on_a_new_primary_in_time(moves, written_at, is_broken):
    episode = Episode("primary_disk_full", 0.0, [], [(0.0, "a"), *moves])
    checked, _ = judge([episode], [write("a", 50.0), write("b", 7.0), write("c", written_at)])
    assert bool(checked.mistakes) == is_broken


@pytest.mark.parametrize(("times", "is_broken"), [([], False), ([5, 10, 70], False), ([5, 10, 64], True)])
def test_leadership_may_move_twice_a_minute(times, is_broken):
    episode = Episode("every_primary_sick", 0.0, [(at, "a") for at in (0, *times)], [])
    assert bool(judge([episode], [])[0].mistakes) == is_broken


def test_sick_primaries_come_alone_and_far_apart():
    names = [kind.name for kind in SICK_PRIMARY_KINDS]
    seen, since = [], 0.0
    for round in itertools.islice(Schedule(1, 3, (*COMMON, *names)), 150):
        if any(BY_NAME[fault.kind] in SICK_PRIMARY_KINDS for fault in round.faults):
            (fault,) = round.faults
            assert since >= SICK_PRIMARY_SPACING
            seen.append(fault.kind)
            since = 0.0
        else:
            since += max(fault.starts + fault.lasts for fault in round.faults) + round.quiet_period
    assert seen[: len(names)] == names
