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
from raftlog.commands.context import EPOCH
from raftlog.commands.cron import Cron
from raftlog.commands.failures import report_stopped
from raftlog.commands.registry import registry
from raftlog.commands.scheduling import periodic, schedule_table
from raftlog.commands.scheduling.scheduled_states import count_states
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
        self.attempt([periodic.advance_request(registry.schedules())])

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
        return periodic.states(periodic.read_records("default"), self.leader.log_time)[self.name]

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


def test_a_newer_time_keeps_the_attempts_and_the_next_retry(job):
    job.error = NotMigrated("not yet")
    for minute in (1, 1.1, 1.2, 1.3, 1.5, 1.9, 2):
        job.run_at(minute)
    assert job.calls(failed_attempts=6, failed_at=0) == [2]
    job.error = None
    job.run_at(2.3)
    assert job.minutes() == []
    job.run_at(2.4)
    assert (job.minutes(), job.calls()) == ([2], [])


def test_the_retries_of_a_frequent_schedule_end_and_the_next_time_runs_as_usual(job):
    job.error = NotMigrated("not yet")
    for attempt in range(len(schedule_table.RETRY_PAUSES) + 1):
        job.run_at(last := 1 + attempt * 5)
    assert job.calls() == job.calls(failed_at__gt=0) == [last]
    job.error = None
    job.run_at(last + 1)
    assert job.minutes() == [last + 1]


def test_a_failed_call_that_is_run_by_hand_gives_way_to_a_waiting_one(job):
    for minute, job.error in [(1, KeyError()), (2, NotMigrated("not yet"))]:
        job.run_at(minute)
    job.error = None
    assert schedule_table.run_now(ScheduledCall.objects.filter(failed_at__gt=0), job.leader.log_time) == 1
    job.run_at(2)
    assert (job.minutes(), job.calls()) == ([2], [])


def test_the_second_death_of_a_leader_suspends_the_schedule_until_it_is_resumed(job):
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
    assert job.calls(failed_at__gt=0) == [6]  # with its traceback
    assert periodic.resume(Schedule.objects.all(), job.leader.log_time) == 1
    job.run_at(60)
    job.run_at(61)
    assert (job.minutes(), job.state()) == ([61], "active")


def test_a_pause_cancels_the_waiting_call_and_allows_a_run_by_hand(job):
    job.leader.log_time += MINUTE
    job.advance()
    queued = job.due()
    assert [periodic.pause(Schedule.objects.all(), job.leader.log_time, user) for user in ("ada", "bob")] == [1, 0]
    assert Schedule.objects.values_list("paused_by", "paused_at").get() == ("ada", job.leader.log_time)
    job.attempt(queued)
    job.run_at(10.5)
    assert (job.minutes(), job.state()) == ([], "paused")
    periodic.run_now("default", job.name, job.leader.log_time)
    job.run_at(20.5)
    assert (job.minutes(), job.state()) == ([10.5], "paused")
    assert [periodic.resume(Schedule.objects.all(), job.leader.log_time) for _ in range(2)] == [1, 0]
    job.run_at(20.6)
    job.run_at(21)
    assert (job.minutes(), job.state()) == ([10.5, 21], "active")


def test_the_worker_advances_the_schedules_that_its_node_has(job):
    schedules = registry.schedules() | {"shop.unknown": Cron("0 3 * * *", "UTC")}
    job.leader.log_time += MINUTE
    job.attempt([periodic.advance_request(schedules)])
    assert periodic.next_time(periodic.read_records("default"), schedules) > job.leader.log_time
    assert job.calls() == [1]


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


def test_a_schedule_that_is_back_again_begins_with_its_next_time(job):
    for minute, job.error in [(1, KeyError()), (2, NotMigrated("not yet"))]:
        job.run_at(minute)
    job.error, job.command.cron, job.command.time_zone = None, None, None
    job.run_at(5)
    entries = len(job.leader.worker.entries)
    job.run_at(10)
    assert (len(job.leader.worker.entries), job.state()) == (entries, "undeclared")
    assert count_states("default", job.leader.log_time) == (1, 0, 0)  # the failed call remains
    job.command.cron, job.command.time_zone = "* * * * *", "UTC"
    job.run_at(10.5)
    job.run_at(11)
    assert job.minutes() == [11]


@pytest.mark.parametrize("changed_at", [30, 65], ids=["between two times", "after a missed time"])
def test_a_changed_expression_begins_with_its_next_time(job, changed_at):
    job.command.cron = "0 * * * *"
    job.run_at(0)
    job.command.cron = "10 * * * *"
    job.run_at(changed_at)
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


class Leadership(NamedTuple):
    """The term of a leader that advances the schedules once."""

    outage: int  # seconds since the last one. A negative number sets the clock back
    name: str  # under which its release declares the command
    expression: int | None  # an index, or None if its release has no schedule
    action: str | None  # what an operator then does with all schedules
    dies: bool  # before it runs a stored call


NAMES = ("shop.former_name", "shop.new_name")
LEADERSHIPS = st.builds(
    Leadership,
    st.integers(-600, 3_000),
    st.sampled_from([NAMES[0]] * 5 + [NAMES[1]]),
    st.sampled_from([0, 0, 0, 0, 1, None]),
    st.sampled_from([None] * 4 + ["pause", "resume", "resume"]),
    st.booleans(),
)


@pytest.mark.django_db
@settings(max_examples=60, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.sampled_from(CHANGES), st.tuples(EXPRESSIONS, EXPRESSIONS), st.lists(LEADERSHIPS, min_size=12))
def test_the_calls_are_those_of_a_simple_model(change, expressions, leaderships):
    zone, moment = change
    now = time_of(moment) - 2 * HOUR
    taken, expected, models = [], [], {}
    with transaction.atomic():
        for outage, name, index, action, dies in leaderships:
            now += outage * 1_000_000
            release = {} if index is None else {name: expressions[index]}
            periodic.advance("default", now, {name: Cron(str(each), zone) for name, each in release.items()})
            if action == "pause":
                periodic.pause(Schedule.objects.all(), now, "ada")
            elif action == "resume":
                periodic.resume(Schedule.objects.all(), now)
            for call in [] if dies else schedule_table.due_calls("default", now, 10):
                taken.append((schedule_table.command_of(call), schedule_table.lock_if_due("default", call, now).due_at))
                schedule_table.remove("default", call, now)

            models = {name: Model(zone) for name in release} | models
            for name, model in models.items():
                model.advance(release.get(name), now)
                model.act(action, now)
                expected += [] if dies else [(name, time) for time in model.run(now)]
        transaction.set_rollback(True)
    assert taken == expected
    for name in NAMES:
        assert all(a < b for a, b in itertools.pairwise(time for command, time in taken if command == name))


class Model:
    """One schedule. It looks at each minute since the last leader that has changed something."""

    def __init__(self, zone):
        self.zone, self.expression, self.seen, self.is_paused = zone, None, 0, False
        self.waiting, self.stored_at = [], 0

    def advance(self, expression, now):
        if str(expression) != str(self.expression):
            self.expression, self.seen, self.waiting = expression, max(self.seen, now), []
        elif expression and not self.is_paused and (times := self.missed(now)):
            self.stored_at = self.stored_at if self.waiting else now
            self.seen, self.waiting = now, times[-1:]

    def act(self, action, now):
        if action == "pause":
            self.is_paused, self.waiting = True, []
        elif action == "resume" and self.is_paused:
            self.is_paused, self.seen = False, max(self.seen, now)

    def missed(self, now):
        minutes = range((self.seen // MINUTE + 1) * MINUTE, now + 1, MINUTE)
        return [time for time in minutes if self.expression.is_due(time, self.zone)]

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
    assert registry.schedules() == {}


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
            raft_inline.travel(datetime.timedelta(days=3), schedules=[self.command])
            assert [(each.due_at, each.due_at.time()) for each in times] == [
                (each.now, datetime.time(22)) for each in times
            ]
            assert len(times) == 3
            raft_inline.reset()

    def test_the_subcommand_shows_runs_and_resets_a_schedule(self, raft_inline, times):
        raft_inline.travel(0, schedules=[self.command])
        assert "a call of" in raft("scheduled", "--run", "--schedule", self.command.name, "--noinput")[1]
        raft("scheduled", "--run", "--schedule", self.command.name, "--noinput")
        assert not check_waiting_calls()
        raft_inline.travel(0, schedules=[self.command])
        assert len(times) == 1
        [shown] = json.loads(raft("scheduled", "--json")[1])["schedules"]
        assert (shown["cron"], shown["state"], shown["last_error"]) == ("30 3 * * *", "active", None)
        assert time_of(shown["next_at"]) > clock.wall_microseconds()
        assert "succeeded" in raft("scheduled")[1]
        raft("scheduled", "--reset", "--schedule", self.command.name, "--noinput")
        with pytest.raises(CommandError, match="No leader has had a schedule"):
            raft("scheduled", "--run", "--schedule", self.command.name, "--noinput")

    def test_the_subcommand_refuses_to_run_a_schedule_that_this_release_lacks(self, raft_inline, times):
        raft_inline.travel(0, schedules=[self.command])
        self.command.cron = None
        with pytest.raises(CommandError, match="has no schedule in this host's release"):
            raft("scheduled", "--run", "--schedule", self.command.name, "--noinput")
        assert not ScheduledCall.objects.exists()

    def test_the_subcommand_pauses_and_resumes_a_schedule(self, raft_inline, times, monkeypatch):
        def change(action):
            text = raft("scheduled", action, "--schedule", self.command.name, "--noinput", "--json")[1]
            [shown] = json.loads(text)["schedules"]
            return shown["state"], shown["paused_by"] and shown["paused_by"].split()[0], bool(shown["next_at"])

        monkeypatch.setenv("LOGNAME", "ada")
        raft_inline.travel(0, schedules=[self.command])
        assert change("--pause") == ("paused", "ada", False)
        assert "paused by ada" in raft("scheduled")[1]
        raft_inline.travel(datetime.timedelta(days=3), schedules=[self.command])
        assert change("--resume") == ("active", None, True)
        raft_inline.travel(datetime.timedelta(days=1), schedules=[self.command])
        assert len(times) == 1
