"""When jobs are due: wall times of zones with summer time, and even intervals."""

import datetime

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftlog.contrib.schedule.times import Cron, Every

UTC = datetime.UTC
MICROSECOND = datetime.timedelta(microseconds=1)
ZONES = ["UTC", "Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "Antarctica/Troll", "America/Santiago"]
EXPRESSIONS = ["30 2 * * *", "*/20 * * * *", "0 */6 * * *", "15,45 0-3 * * *", "0 9 * * mon-fri", "0 0 13 * fri"]

moments = st.datetimes(datetime.datetime(2020, 1, 1), datetime.datetime(2035, 1, 1), timezones=st.just(UTC))


def at(text):
    return datetime.datetime.fromisoformat(text).replace(tzinfo=UTC)


def due(cron, first, last):
    """All due times after `first` up to `last`."""
    found, moment = [], at(first)
    while (moment := cron.after(moment)) <= at(last):
        found.append(f"{moment:%dT%H:%M}")
    return found


@settings(max_examples=200, deadline=None)
@given(st.sampled_from(EXPRESSIONS), st.sampled_from(ZONES), moments)
def test_after_and_last_agree_on_each_due_time(expression, zone, moment):
    cron = Cron(expression, zone)
    first = cron.after(moment)
    second = cron.after(first)
    assert moment < first < second
    assert cron.last(second - MICROSECOND) == cron.last(first) == first
    assert cron.last(moment) <= moment
    assert cron.after(cron.last(moment)) == first


@pytest.mark.parametrize(
    ("expression", "after", "expected"),
    [
        ("0 0 13 * fri", "2026-01-01", "2026-01-02"),  # either day field
        ("0 0 */2 * mon", "2026-01-01", "2026-01-05"),  # a star: both
        ("0 9 * * 5-7", "2026-01-10T12:00", "2026-01-11T09:00"),
        ("0 0 L * *", "2026-02-03", "2026-02-28"),
        ("@hourly", "2026-01-01T00:00", "2026-01-01T01:00"),
        (" @Weekly ", "2026-01-01", "2026-01-04"),
        ("0 0 1 JAN *", "2026-01-01", "2027-01-01"),
    ],
)
def test_the_next_due_time_follows_the_rules_of_cron(expression, after, expected):
    assert Cron(expression).after(at(after)) == at(expected)


def test_a_wall_time_that_is_jumped_over_is_due_once_when_the_clocks_have_changed():
    """Berlin, 29 March 2026: 02:00 becomes 03:00, which is 01:00 UTC."""
    days = ("2026-03-28T00:00", "2026-03-30T12:00")
    assert due(Cron("30 2 * * *", "Europe/Berlin"), *days) == ["28T01:30", "29T01:00", "30T00:30"]
    assert due(Cron("15,45 2 * * *", "Europe/Berlin"), *days)[2:3] == ["29T01:00"]


def test_a_wall_time_that_comes_twice_is_due_the_first_time():
    """Berlin, 25 October 2026: 03:00 becomes 02:00."""
    cron = Cron("30 2 * * *", "Europe/Berlin")
    assert due(cron, "2026-10-24T12:00", "2026-10-26T12:00") == ["25T00:30", "26T01:30"]
    assert cron.last(at("2026-10-25T01:15")) == at("2026-10-25T00:30")  # asked within the second of the two hours


@pytest.mark.parametrize("zone", ["Europe/Berlin", "America/Santiago"])  # Santiago jumps at midnight
def test_each_wall_time_of_a_year_is_due_once(zone):
    assert len(due(Cron("15 0,6,12,18 * * *", zone), "2026-01-02T00:00", "2027-01-02T00:00")) == 365 * 4


def test_a_half_hourly_job_runs_evenly_while_clocks_change():
    cron = Cron("*/30 * * * *", "Europe/Berlin")
    assert due(cron, "2026-10-25T00:00", "2026-10-25T02:00") == ["25T00:30", "25T01:00", "25T01:30", "25T02:00"]


@pytest.mark.parametrize(
    ("expression", "zone", "words"),
    [
        ("* * * *", "UTC", r"'\* \* \* \*' is no cron expression .*: write minute hour day month weekday"),
        ("60 * * * *", "UTC", "Bad minute"),
        ("* * 30 2 *", "UTC", "Bad day-of-month"),
        ("* * */20 * 1L", "UTC", "is never due"),
        ("* * * * *", "Europe/Nowhere", "'Europe/Nowhere' is no time zone"),
    ],
)
def test_errors_name_the_wrong_expression_or_time_zone(expression, zone, words):
    with pytest.raises(ValueError, match=words):
        Cron(expression, zone)


@given(st.floats(1, 1e6), moments)
def test_due_times_of_an_interval_are_evenly_spaced(seconds, moment):
    every = Every(seconds)
    following = every.after(moment)
    assert following > moment >= every.last(moment)
    assert following - every.last(moment) == datetime.timedelta(microseconds=round(seconds * 1e6))


def test_an_interval_must_be_a_number_within_its_limits():
    for wrong in (0, 0.5, "60", 1e12):
        with pytest.raises(ValueError, match="every is"):
            Every(wrong)
    assert str(Every(datetime.timedelta(minutes=5))) == "every 300 s"
