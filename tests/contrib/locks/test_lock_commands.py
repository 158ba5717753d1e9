"""The commands of locks, compared with a model. Log time runs at its own speed, and jumps with a new leader."""

import pytest
from django.db import connection, transaction
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, precondition, rule, run_state_machine_as_test

from raftlog.commands.context import CommandContext
from raftlog.contrib.locks import commands
from raftlog.contrib.locks.lease import SURE
from raftlog.contrib.locks.models import Claim, Done, LockClock
from raftlog.exceptions import LockLost
from raftlog.raft.consensus.log_time import MAX_STEERING
from tests.contrib.locks.nodes import MODELS, lock_tables
from tests.marks import LONG_POSTGRESQL

SECOND = 1_000_000
START = 1_700_000_000 * SECOND


@pytest.fixture(params=["sqlite", LONG_POSTGRESQL])
def database(request, tmp_path, django_db_blocker):
    with django_db_blocker.unblock(), lock_tables(request.param, tmp_path):
        yield request.param


@pytest.fixture
def log(tmp_path, django_db_blocker):
    with django_db_blocker.unblock(), lock_tables("sqlite", tmp_path):
        yield Log()


class Log:
    """Runs commands as a worker would, with a term and a log time."""

    def __init__(self):
        self.term, self.time = 1, START

    def run(self, command, **arguments):
        context = [CommandContext(term=self.term, log_time=self.time)] if command.takes_context else []
        with transaction.atomic():
            return command(*context, **arguments)

    @property
    def counter(self):
        return LockClock.objects.get().counter

    def wait(self, seconds):
        self.time += int(seconds * SECOND)

    def new_leader(self, jump=0.0):
        self.term += 1
        self.wait(jump)

    def acquire(self, owner, ttl=10, queue_ttl=6, limit=1, name="x", silent=None):
        return self.run(
            commands.acquire,
            name=name,
            owner=owner,
            ttl=int(ttl * SECOND),
            queue_ttl=int(queue_ttl * SECOND),
            limit=limit,
            silent=silent or {},
        )

    def renew(self, *owners, ttl=10):
        return self.run(commands.renew, ttls=dict.fromkeys(owners, ttl * SECOND))

    def release(self, *owners):
        return self.run(commands.release, owners=list(owners))


def held():
    return list(Claim.objects.filter(token__isnull=False).order_by("token", "ticket").values_list("owner", flat=True))


def waiting():
    return list(Claim.objects.filter(token=None).order_by("ticket").values_list("owner", flat=True))


def test_a_free_lock_is_given_with_the_counter_as_token(log):
    assert log.acquire("a")["token"] == log.counter
    assert log.acquire("b") == {"token": 0, "elapsed": 0}
    log.acquire("c")
    assert [claim.owner for claim in commands.holders_and_waiters("x")] == ["a", "b", "c"]


def test_one_call_renews_the_places_that_still_exist_but_no_lock(log):
    for owner in "abc":
        log.acquire(owner)
    before = dict(Claim.objects.values_list("owner", "expires_at"))
    assert log.run(commands.renew_places, owners=["a", "b", "gone"], queue_ttl=60 * SECOND) == ["b"]
    assert dict(Claim.objects.values_list("owner", "expires_at")) == before | {"b": 60 * SECOND}


def test_a_token_is_not_issued_again_after_the_tables_were_restored(log):
    log.acquire("a", limit=9)
    with transaction.atomic():  # what a backup lacks
        lost = [log.acquire(owner, limit=9)["token"] for owner in "bcd"]
        transaction.set_rollback(True)
    log.new_leader(jump=1)
    assert log.acquire("e", limit=9)["token"] > max(lost)


def test_tokens_keep_increasing_after_log_time_was_set_back(log):
    first = log.acquire("a", limit=9)["token"]
    log.wait(-3600)
    assert log.acquire("b", limit=9)["token"] > first


def test_a_holder_that_asks_again_keeps_its_token_and_renews_the_lock(log):
    first = log.acquire("a")["token"]
    log.wait(9)
    assert log.acquire("a")["token"] == first
    log.wait(9)  # the second acquire() has renewed the lock
    assert log.renew("a") == ["a"]


def test_an_expired_lock_goes_to_the_first_waiter(log):
    log.acquire("a")
    log.wait(5)
    log.acquire("b", queue_ttl=60)
    log.acquire("c", queue_ttl=60)
    log.wait(4.9)
    assert log.acquire("c")["token"] == 0
    log.wait(0.1)
    assert log.acquire("c", queue_ttl=60)["token"] == 0  # b came before c
    taken = log.acquire("b")
    assert taken["token"] == log.counter
    assert log.renew("a") == []  # a has lost it for good


def test_a_silent_waiter_loses_its_place_in_the_queue(log):
    log.acquire("a")
    log.acquire("dead", queue_ttl=6)
    log.wait(4)
    log.acquire("b", queue_ttl=6)
    log.wait(2)
    log.release("a")
    assert held() == ["b"]


def test_an_attempt_without_waiting_never_overtakes_a_waiter(log):
    log.acquire("a")
    log.acquire("b")
    log.release("a")
    assert log.acquire("hasty", queue_ttl=0)["token"] == 0
    assert not Claim.objects.filter(owner="hasty").exists()
    assert log.acquire("b")["token"] > 0


def test_a_new_leader_whose_clock_is_ahead_expires_no_lock(log):
    log.acquire("a")
    log.wait(5)
    log.renew("a")
    log.new_leader(jump=3600)
    assert log.acquire("b")["token"] == 0
    log.wait(9)
    assert log.acquire("b")["token"] == 0
    log.wait(1)
    assert log.acquire("b")["token"] > 0


def test_a_silent_holder_loses_the_lock_even_if_the_lock_clock_stands_still(log):
    """In a cluster of one voter without a node process, each process leads for a moment only."""
    log.acquire("a")
    seen = {"a": log.counter}
    log.new_leader()
    log.renew("a")
    assert log.acquire("b", silent=seen)["token"] == 0  # a has been renewed since
    seen = {"a": log.counter - 1}
    log.new_leader()
    assert log.acquire("b", silent=seen)["token"] == log.counter
    assert log.acquire("b", silent={"b": log.counter})["token"]  # nobody forgets himself


def test_a_semaphore_has_as_many_holders_as_its_limit(log):
    assert [log.acquire(owner, limit=2)["token"] > 0 for owner in "abc"] == [True, True, False]
    log.release("b")
    assert log.acquire("c", limit=2)["token"] > 0
    assert held() == ["a", "c"]


def test_locks_with_different_names_are_independent(log):
    assert log.acquire("a", name="x")["token"]
    assert log.acquire("b", name="y")["token"]


def test_force_release_takes_a_lock_from_its_holder(log):
    token = log.acquire("a")["token"]
    assert log.run(commands.force_release, name="x", token=token + 1) == 0
    assert log.run(commands.force_release, name="x") == 1
    assert log.renew("a") == []


@pytest.mark.slow
def test_only_the_holder_notes_a_step_as_done_and_the_newest_hundred_are_kept(log):
    log.acquire("a", ttl=1000)
    with pytest.raises(LockLost, match="'x' was lost before 'v1' could be recorded"):
        log.run(commands.complete, name="x", owner="b", key="v1")
    for number in range(105):
        log.run(commands.complete, name="x", owner="a", key=f"v{number}")
        log.run(commands.complete, name="x", owner="a", key=f"v{number}")
    assert sorted(Done.objects.values_list("key", flat=True)) == sorted(f"v{number}" for number in range(5, 105))


def test_sqlite_and_postgresql_give_the_same_answers(database):
    log = Log()
    answers = [log.acquire("a"), log.acquire("b"), log.acquire("c", queue_ttl=0), log.renew("a", "b", "c")]
    log.wait(11)
    answers += [log.renew("a"), log.acquire("d", limit=2), log.release("d", "a"), log.acquire("e")]
    assert answers == [
        {"token": START, "elapsed": 0},
        {"token": 0, "elapsed": 0},
        {"token": 0, "elapsed": 0},
        ["a"],
        [],
        {"token": START + 11 * SECOND + 1, "elapsed": 11 * SECOND},
        1,
        {"token": START + 11 * SECOND + 2, "elapsed": 11 * SECOND},
    ]
    log.run(commands.complete, name="x", owner="e", key="k")
    assert Done.objects.count() == 1


def test_a_lock_lasts_no_longer_when_log_time_is_set_back(log):
    log.acquire("a", ttl=10)
    log.wait(6)
    assert log.renew("b") == []
    log.wait(-3600)
    assert log.renew("b") == []
    log.wait(5)
    assert log.acquire("b") == {"token": log.counter, "elapsed": 11 * SECOND}


def test_a_holder_stops_in_time_even_if_log_time_runs_at_its_fastest():
    assert SURE * (1 + MAX_STEERING) < 0.95


def test_the_entry_of_a_release_gives_the_lock_to_the_first_waiter(log):
    log.acquire("a")
    log.acquire("b", ttl=5)
    log.acquire("c")
    log.wait(1)
    assert log.release("a") == 1
    claim = Claim.objects.get(token__isnull=False)
    assert (claim.owner, claim.token, claim.ttl, claim.renewed) == ("b", log.counter, 5 * SECOND, log.counter)
    assert claim.expires_at == 6 * SECOND
    assert waiting() == ["c"]
    token = log.counter
    assert log.acquire("b")["token"] == token  # b keeps its token when it asks again


def test_a_release_skips_an_expired_waiter(log):
    log.acquire("a", ttl=30)
    log.acquire("b", queue_ttl=2)
    log.wait(3)
    assert log.release("a") == 1
    assert not Claim.objects.exists()


def test_one_entry_can_release_several_locks(log):
    for name in "xy":
        log.acquire(name, name=name)
        log.acquire(f"{name}2", name=name)
    assert log.release("x", "y") == 2
    assert held() == ["x2", "y2"]


OWNERS = st.sampled_from("abcde")


class LocksModel(RuleBasedStateMachine):
    """Lists of holders and waiters in Python, and the times until which each holder is sure to hold the lock.

    Log time is up to a tenth faster or slower than real time, and jumps with a new leader. A holder counts real time,
    from before it asked.
    """

    limit = 1

    def __init__(self):
        super().__init__()
        for model in MODELS:
            model.objects.all().delete()
        self.log = Log()
        self.real = 0.0  # seconds
        self.now = 0  # the lock clock
        self.seen = None  # (term, log time) of the last command that reads the clock
        self.holders = {}  # owner -> (token, expires at)
        self.waiters = []  # [owner, expires at]
        self.renewed = {}  # owner -> index of the entry by which it was last renewed, or queued
        self.seen_rows = {}  # (owner, renewed) -> real time at which somebody saw it so
        self.beliefs = {}  # owner -> real time until which it is sure
        self.asked = {}  # owner -> real time before the question by which it waits
        self.newest = 0

    @rule(seconds=st.floats(0, 6), speed=st.floats(1 - MAX_STEERING, 1 + MAX_STEERING))
    def time_passes(self, seconds, speed):
        self.real += seconds
        self.log.wait(seconds * speed)

    @rule(jump=st.floats(0, 100))
    def another_leader(self, jump):
        self.log.new_leader(jump)

    def tick(self):
        term, time = self.log.term, self.log.time
        if self.seen and self.seen[0] == term:
            self.now += time - self.seen[1]
        self.seen = (term, time)
        self.holders = {owner: held for owner, held in self.holders.items() if held[1] > self.now}
        self.waiters = [waiter for waiter in self.waiters if waiter[1] > self.now]

    @rule()
    def somebody_looks(self):
        for claim in Claim.objects.all():
            self.seen_rows.setdefault((claim.owner, claim.renewed), self.real)

    def silent(self):
        """Owners that a process saw unchanged for their whole ttl. They may have been renewed since."""
        ttl = dict.fromkeys(self.holders, 10) | {waiter[0]: 6 for waiter in self.waiters}
        return {
            owner: renewed
            for (owner, renewed), first in self.seen_rows.items()
            if owner in ttl and self.real - first > ttl[owner]
        }

    @rule(owner=OWNERS, waits=st.booleans(), delay=st.floats(0, 2), tells=st.booleans())
    def acquire(self, owner, waits, delay, tells=False):
        """It is asked `delay` seconds before the entry is in the log."""
        asked_at = self.real
        silent = self.silent() if tells else {}
        self.time_passes(delay, 1.0)
        self.tick()
        forgotten = {other for other, index in silent.items() if other != owner and self.renewed[other] == index}
        self.holders = {other: held for other, held in self.holders.items() if other not in forgotten}
        self.waiters = [waiter for waiter in self.waiters if waiter[0] not in forgotten]
        place = next((at for at, waiter in enumerate(self.waiters) if waiter[0] == owner), len(self.waiters))
        answer = self.log.acquire(owner, ttl=10, queue_ttl=6 if waits else 0, limit=self.limit, silent=silent)
        if owner in self.holders:
            expected = self.holders[owner][0]
        elif place < self.limit - len(self.holders):
            expected = self.log.counter
            assert expected > self.newest  # tokens grow
            self.newest = expected
            self.waiters = [waiter for waiter in self.waiters if waiter[0] != owner]
            if self.limit == 1:
                others = [until for other, until in self.beliefs.items() if other != owner]
                assert all(until <= self.real for until in others), "somebody else is still sure to hold it"
        else:
            expected = 0
            kept = [waiter for waiter in self.waiters if waiter[0] == owner]
            if kept:
                kept[0][1] = self.now + 6 * SECOND * waits
                self.asked[owner] = asked_at
                self.renewed[owner] = self.log.counter
            elif waits:
                self.waiters.append([owner, self.now + 6 * SECOND])
                self.asked[owner] = asked_at
                self.renewed[owner] = self.log.counter
        assert answer == {"token": expected, "elapsed": self.now}
        if not expected:
            assert [each.owner for each in commands.holders_and_waiters("x").filter(token=None)] == [
                each for each, _ in self.waiters
            ]
        if expected:
            self.holders[owner] = (expected, self.now + 10 * SECOND)
            self.renewed[owner] = self.log.counter
            self.beliefs[owner] = asked_at + 10 * SURE

    @precondition(lambda self: self.holders)
    @rule(owners=st.sets(OWNERS))
    def renew(self, owners):
        self.tick()
        held = sorted(owners & set(self.holders))
        assert self.log.renew(*owners) == held
        for owner in held:
            self.holders[owner] = (self.holders[owner][0], self.now + 10 * SECOND)
            self.renewed[owner] = self.log.counter
            self.beliefs[owner] = max(self.real + 10 * SURE, self.beliefs.get(owner, 0.0))

    @rule(owner=OWNERS)
    def release(self, owner):
        """The lock goes to the first waiter. Its ttl begins now, and the waiter counts from when it last asked."""
        self.log.release(owner)
        held = self.holders.pop(owner, None)
        self.beliefs.pop(owner, None)
        self.waiters = [waiter for waiter in self.waiters if waiter[0] != owner]
        if held and self.waiters:
            self.tick()
            if self.waiters:
                first = self.waiters.pop(0)[0]
                self.holders[first] = (self.log.counter, self.now + 10 * SECOND)
                self.renewed[first] = self.log.counter
                assert self.log.counter > self.newest  # tokens grow
                self.newest = self.log.counter
                if self.limit == 1:
                    others = [until for other, until in self.beliefs.items() if other != first]
                    assert all(until <= self.real for until in others), "somebody else is still sure to hold it"
                self.beliefs[first] = self.asked[first] + 10 * SURE

    def teardown(self):
        claims = list(Claim.objects.order_by("ticket"))
        assert {claim.owner: (claim.token, claim.expires_at) for claim in claims if claim.token} == self.holders
        assert [[claim.owner, claim.expires_at] for claim in claims if not claim.token] == self.waiters


class SemaphoresModel(LocksModel):
    limit = 2


QUICK = settings(
    max_examples=60, stateful_step_count=25, deadline=None, database=None, suppress_health_check=list(HealthCheck)
)


@pytest.mark.parametrize("machine", [LocksModel, SemaphoresModel])
@pytest.mark.slow
def test_locks_do_the_same_as_the_model_and_have_one_sure_holder(log, machine):
    with connection.cursor() as cursor:
        cursor.execute("PRAGMA synchronous = OFF")
    run_state_machine_as_test(machine, settings=QUICK)


def test_the_model_finds_locks_that_expire_by_log_time_alone(log, monkeypatch):
    """Without the lock clock, a new leader whose wall clock is ahead would make locks expire early."""

    def tick(context):
        clock = real_tick(context)
        clock.elapsed = context.log_time - START
        Claim.objects.filter(expires_at__lte=clock.elapsed).delete()
        clock.save()
        return clock

    real_tick = commands.tick

    class Believed(LocksModel):
        def tick(self):
            self.now = self.log.time - START
            self.holders = {owner: held for owner, held in self.holders.items() if held[1] > self.now}
            self.waiters = [waiter for waiter in self.waiters if waiter[1] > self.now]

    monkeypatch.setattr(commands, "tick", tick)
    history = Believed()
    history.acquire(owner="a", waits=False, delay=0.0)
    history.another_leader(jump=8.0)
    with pytest.raises(AssertionError, match="somebody else is still sure to hold it"):
        history.acquire(owner="b", waits=False, delay=2.0)
