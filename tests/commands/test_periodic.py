"""Each time of a schedule takes effect at most once, and the latest one always does (rule: periodic commands)."""

import datetime
import itertools
import json
from typing import NamedTuple
from zoneinfo import ZoneInfo

import pytest
from django.core.management import CommandError
from django.db import connection, transaction
from django.test import override_settings
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from raftlog.checks.commands import check_schedules, check_waiting_calls
from raftlog.commands import periodic, schedule_table
from raftlog.commands.context import EPOCH
from raftlog.commands.cron import Cron
from raftlog.commands.failures import report_stopped
from raftlog.commands.scheduled_states import count_states
from raftlog.exceptions.commands import CommandCrashed, NotMigrated
from raftlog.models import Schedule, ScheduledCall
from raftlog.utils import clock
from tests.apply.warehouse.models import Item
from tests.management.running import raft

MINUTE = 60_000_000
HOUR = 60 * MINUTE
# The moment of each change of the clock: by an hour, at midnight, and by half an hour.
CHANGES = [
    ("Europe/Berlin", "2027-03-28T01:00Z"),
    ("Europe/Berlin", "2027-10-31T01:00Z"),
    ("America/Havana", "2027-03-14T05:00Z"),
    ("America/Havana", "2027-11-07T05:00Z"),
    ("America/Santiago", "2027-04-04T03:00Z"),
    ("America/Santiago", "2027-09-05T04:00Z"),
    ("Australia/Lord_Howe", "2027-04-03T15:00Z"),
    ("Australia/Lord_Howe", "2027-10-02T15:30Z"),
]


def time_of(moment):
    moment = datetime.datetime.fromisoformat(moment) if isinstance(moment, str) else moment
    return (moment - EPOCH) // datetime.timedelta(microseconds=1)


def wall_clock(time, zone):
    return (EPOCH + datetime.timedelta(microseconds=time)).astimezone(ZoneInfo(zone)).replace(tzinfo=None)


class Job:
    """A periodic command, with a leader whose scheduler is this class. Each call that takes effect adds an item."""

    def __init__(self, leader, declare):
        self.leader, self.error = leader, None
        self.command = declare(self.function, takes_context=True, cron="* * * * *", time_zone="UTC")
        self.name = self.command.name
        self.start = leader.log_time = (leader.log_time // HOUR + 1) * HOUR
        self.advance()

    def function(self, context):
        Item.objects.create(name=str(time_of(context.due_at)))
        if self.error:
            raise self.error

    def advance(self):
        self.attempt([periodic.ADVANCE])

    def due(self):
        return schedule_table.due_calls("default", self.leader.log_time, 10)

    def attempt(self, calls):
        assert not self.leader.worker.call(lambda: self.leader.worker.run(calls)).problem
        self.leader.settle()

    def run_at(self, minute):
        self.leader.log_time = self.start + round(minute * MINUTE)
        self.advance()
        self.attempt(self.due())

    def end_leader(self):
        failure = report_stopped(self.name, CommandCrashed, "has ended the leader", "", has_ended_leader=True)
        [call] = self.due()
        schedule_table.record_failure("default", call, failure, self.leader.log_time)

    def state(self):
        return periodic.states("default", self.leader.log_time)[self.name]

    def minutes(self, times=None):
        times = Item.objects.order_by("pk").values_list("name", flat=True) if times is None else times
        return [(int(time) - self.start) / MINUTE for time in times]

    def calls(self, **filters):
        return self.minutes(ScheduledCall.objects.filter(**filters).values_list("due_at", flat=True))


@pytest.fixture
def job(leader, declare):
    with connection.schema_editor() as editor:
        editor.create_model(ScheduledCall)
        editor.create_model(Schedule)
    return Job(leader, declare)


def test_a_schedule_begins_with_its_next_time_and_an_outage_ends_with_one_call(job):
    for minute in (0, 0.99, 1, 1.5, 2, 600.5, 600.9, 601):
        job.run_at(minute)
    assert job.minutes() == [1, 2, 600, 601]
    assert Schedule.objects.values_list("last_run_at", "last_error").get() == (job.leader.log_time, "")


def test_a_queued_call_runs_for_the_latest_time_and_only_once(job):
    job.leader.log_time += MINUTE
    job.advance()
    queued = job.due()
    job.leader.log_time += 5 * MINUTE
    job.advance()
    assert [call.digest for call in job.due()] == [queued[0].digest]  # so a suspect call keeps its mark
    job.attempt(queued)
    job.attempt(queued)
    assert job.minutes() == [6]


def test_a_schedule_keeps_its_latest_failure_and_continues(job):
    job.error = KeyError()
    job.run_at(1)
    job.run_at(2)
    assert job.calls(failed_at__gt=0) == job.calls() == [2]
    assert Schedule.objects.get().last_error.endswith("KeyError")
    job.error = None
    job.run_at(3)
    assert schedule_table.run_now(ScheduledCall.objects.all(), job.leader.log_time) == 1
    job.run_at(3.5)
    assert (job.minutes(), job.calls()) == ([3, 2], [])


def test_a_newer_time_replaces_a_pending_retry(job):
    job.error = NotMigrated("not yet")
    for minute in (1, 1.1, 1.2, 1.3, 1.5, 1.9):
        job.run_at(minute)
    assert ScheduledCall.objects.values_list("failed_attempts", "failed_at").get() == (6, 0)
    job.error = None
    job.run_at(2)
    assert (job.minutes(), job.calls()) == ([2], [])


def test_a_failed_call_that_is_run_by_hand_gives_way_to_a_waiting_one(job):
    for minute, job.error in [(1, KeyError()), (2, NotMigrated("not yet"))]:
        job.run_at(minute)
    job.error = None
    assert schedule_table.run_now(ScheduledCall.objects.filter(failed_at__gt=0), job.leader.log_time) == 1
    job.run_at(2)
    assert (job.minutes(), job.calls()) == ([2], [])


def test_the_second_death_of_a_leader_suspends_the_schedule_until_it_is_run_by_hand(job):
    job.leader.log_time += MINUTE
    job.advance()
    job.end_leader()
    job.run_at(5)
    assert (job.minutes(), job.state()) == ([], "active")
    job.leader.log_time += MINUTE
    job.advance()
    assert job.due()[0].is_suspect
    job.end_leader()
    job.run_at(60)
    assert (job.minutes(), job.state()) == ([], "suspended")
    periodic.run_now("default", job.name, job.leader.log_time)
    job.run_at(60)
    job.run_at(61)
    assert (job.minutes(), job.state()) == ([6, 61], "active")


def test_a_reset_lets_a_suspended_schedule_begin_again(job):
    for minutes in (1, 5):
        job.leader.log_time += minutes * MINUTE
        job.advance()
        job.end_leader()
    assert job.state() == "suspended"
    periodic.reset(Schedule.objects.all())
    job.run_at(7)
    job.run_at(8)
    assert (job.minutes(), job.calls(), job.state()) == ([8], [], "active")


def test_a_clock_that_is_set_back_repeats_nothing_until_a_reset(job):
    for minute in (60, 59.5, 60, 1, 2):
        job.run_at(minute)
    assert (job.minutes(), job.state()) == ([60], "held_back")
    periodic.reset(Schedule.objects.all())
    job.run_at(2)
    job.run_at(3)
    assert (job.minutes(), job.state()) == ([60, 3], "active")


def test_a_leader_without_the_schedule_runs_nothing_and_reports_nothing(job):
    for minute, job.error in [(1, KeyError()), (2, NotMigrated("not yet"))]:
        job.run_at(minute)
    job.error, job.command.cron, job.command.time_zone = None, None, None
    entries = len(job.leader.worker.entries)
    job.run_at(10)
    assert len(job.leader.worker.entries) == entries
    assert count_states("default", job.leader.log_time) == (0, 0, 0)
    job.command.cron, job.command.time_zone = "* * * * *", "UTC"
    job.run_at(10.5)
    assert job.minutes() == [10]


def test_a_changed_expression_does_not_begin_with_a_past_time(job):
    job.command.cron = "0 * * * *"
    job.run_at(0)
    job.command.cron = "10 * * * *"
    job.run_at(30)
    job.run_at(70)
    assert job.minutes() == [70]


class Expression(NamedTuple):
    """The fields of a daily expression, as text and as the values that they match."""

    minute: tuple[str, range | list[int]]
    hour: tuple[str, range | list[int]]

    def __str__(self):
        return f"{self.minute[0]} {self.hour[0]} * * *"

    def is_due(self, time, zone):
        """Decide as Debian's cron does, which wakes up once a minute."""
        shown = wall_clock(time, zone)
        if self.minute[0].startswith("*") or self.hour[0].startswith("*") or len(self.hour[1]) == 24:
            return shown.minute in self.minute[1] and shown.hour in self.hour[1]
        latest = max(wall_clock(time - minutes * MINUTE, zone) for minutes in (1, *range(5, 70, 5), *_since(shown)))
        passed = (shown - datetime.timedelta(minutes=minutes) for minutes in range(62))
        return any(each > latest and each.minute in self.minute[1] and each.hour in self.hour[1] for each in passed)


def _since(shown):
    """Clocks change at a multiple of half an hour, so the latest time that one has shown is just before that."""
    return [shown.minute % 30 + 1 + half_hours * 30 for half_hours in range(3)]


def field(count, usual):
    values = st.lists(st.sampled_from(usual), min_size=1, max_size=3, unique=True)
    return st.one_of(
        st.sampled_from([("*", range(count)), (f"0-{count - 1}", range(count))]),
        st.integers(2, 20).map(lambda step: (f"*/{step}", range(0, count, step))),
        values.map(lambda chosen: (",".join(map(str, chosen)), chosen)),
    )


EXPRESSIONS = st.builds(Expression, field(60, [0, 1, 15, 30, 45, 59]), field(24, [23, 0, 1, 2, 3]))


@pytest.mark.parametrize(("zone", "change"), CHANGES)
@settings(max_examples=15)
@given(EXPRESSIONS)
def test_the_times_are_those_of_debians_cron(zone, change, expression):
    cron, start = Cron(str(expression), zone), time_of(change) - 2 * HOUR
    assert wall_clock(start + 4 * HOUR, zone) - wall_clock(start, zone) != datetime.timedelta(hours=4)
    minutes = range(start + MINUTE, start + 4 * HOUR, MINUTE)
    expected = [time for time in minutes if expression.is_due(time, zone)]
    assert sorted({due for time in minutes if (due := cron.next_after(time - 1)) in minutes}) == expected
    assert cron.latest_between(start, minutes[-1]) == max(expected, default=None)


@pytest.mark.django_db
@settings(max_examples=40, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    st.sampled_from(CHANGES),
    st.tuples(EXPRESSIONS, EXPRESSIONS),
    # Each leader begins after an outage of so many seconds, with a release, and may die before it runs a stored call.
    st.lists(st.tuples(st.integers(-600, 3_000), st.sampled_from([0, 0, 1, None]), st.booleans()), min_size=8),
)
def test_the_calls_are_those_of_a_simple_model(declare, change, releases, leaders):
    (zone, moment), command = change, declare(lambda: None)
    now = time_of(moment) - 2 * HOUR
    taken, expected, model = [], [], Model(zone)
    with transaction.atomic():
        for seconds, release, dies in leaders:
            now += seconds * 1_000_000
            expression = None if release is None else releases[release]
            command.cron, command.time_zone = (str(expression), zone) if expression else (None, None)
            periodic.advance("default", now)
            model.advance(expression, now)
            for call in [] if dies else schedule_table.due_calls("default", now, 10):
                taken.append(schedule_table.lock_if_due("default", call, now).due_at)
                schedule_table.remove("default", call, now)
            expected += [] if dies or not expression else model.run(now)
        command.cron = command.time_zone = None
        transaction.set_rollback(True)
    assert taken == expected
    assert all(earlier < later for earlier, later in itertools.pairwise(taken))


class Model:
    """Looks at each minute since the last leader that had the schedule."""

    def __init__(self, zone):
        self.zone, self.expression, self.seen, self.waiting, self.stored_at = zone, None, 0, [], 0

    def advance(self, expression, now):
        if expression is None:
            return
        if self.expression is not None and not self.missed(self.expression, now) and expression == self.expression:
            return
        if self.expression and self.missed(self.expression, now) and (times := self.missed(expression, now)):
            self.stored_at = min(self.stored_at, now) if self.waiting else now
            self.waiting = times[-1:]
        self.expression, self.seen = expression, max(self.seen, now)

    def missed(self, expression, now):
        minutes = range((self.seen // MINUTE + 1) * MINUTE, now + 1, MINUTE)
        return [time for time in minutes if expression.is_due(time, self.zone)]

    def run(self, now):
        if now < self.stored_at:  # the clock was set back
            return []
        due, self.waiting = self.waiting, []
        return due


def takes_nothing() -> None:
    pass


def needs_name(name: str) -> None:
    pass


@pytest.mark.parametrize(
    ("function", "options", "reason"),
    [
        (takes_nothing, {"cron": "0 3 * *"}, "five fields"),
        (takes_nothing, {"cron": "0 0 3 * * *"}, "five fields"),
        (takes_nothing, {"cron": ""}, "five fields"),
        (takes_nothing, {"cron": "0 24 * * *"}, "bad hour"),
        (takes_nothing, {"cron": "0 0 30 2 *"}, "bad day-of-month"),
        (takes_nothing, {"cron": "*/30 2 25-31 3 */7", "time_zone": "Europe/Berlin"}, "never due"),
        (takes_nothing, {"cron": "0 3 * * *", "time_zone": "Europe/Atlantis"}, "'Europe/Atlantis' is unknown"),
        (takes_nothing, {"time_zone": "UTC"}, "no expression"),
        (needs_name, {"cron": "0 3 * * *"}, "'name' has no default"),
    ],
)
def test_a_command_that_could_never_run_fails_a_check(declare, function, options, reason):
    command = declare(function, **options)
    [message] = check_schedules()
    assert (message.id, command.name in message.msg, reason in message.msg) == ("raftlog.E031", True, True)
    assert periodic.next_time("default") == float("inf")


@pytest.mark.django_db
@pytest.mark.usefixtures("project_database")
class TestInProject:
    @pytest.fixture
    def times(self, declare):
        times = []
        self.command = declare(lambda context: times.append(context), takes_context=True, cron="30 3 * * *")
        return times

    @override_settings(TIME_ZONE="Asia/Kolkata")
    def test_travel_runs_each_time_that_it_passes(self, raft_inline, times):
        self.command.propose()
        assert [context.due_at for context in times] == [None]
        assert not Schedule.objects.exists()
        for _ in range(2):
            times.clear()
            raft_inline.travel(datetime.timedelta(days=3))
            assert [(each.due_at, each.due_at.time()) for each in times] == [
                (each.now, datetime.time(22)) for each in times
            ]
            assert len(times) == 3
            raft_inline.reset()

    def test_the_subcommand_shows_runs_and_resets_a_schedule(self, raft_inline, times):
        raft_inline.travel(0)
        assert "a call of" in raft("scheduled", "--run", "--schedule", self.command.name, "--noinput")[1]
        raft("scheduled", "--run", "--schedule", self.command.name, "--noinput")
        assert not check_waiting_calls()
        raft_inline.travel(0)
        assert len(times) == 1
        [shown] = json.loads(raft("scheduled", "--json")[1])["schedules"]
        assert (shown["cron"], shown["state"], shown["last_error"]) == ("30 3 * * *", "active", None)
        assert time_of(shown["next_at"]) > clock.wall_microseconds()
        assert "succeeded" in raft("scheduled")[1]
        raft("scheduled", "--reset", "--schedule", self.command.name, "--noinput")
        with pytest.raises(CommandError, match="No leader has had a schedule"):
            raft("scheduled", "--run", "--schedule", self.command.name, "--noinput")

    def test_the_subcommand_refuses_to_run_a_schedule_that_this_release_lacks(self, raft_inline, times):
        raft_inline.travel(0)
        self.command.cron = None
        with pytest.raises(CommandError, match="This release has no schedule"):
            raft("scheduled", "--run", "--schedule", self.command.name, "--noinput")
        assert not ScheduledCall.objects.exists()
