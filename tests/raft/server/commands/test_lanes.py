"""The queue shares the worker's time, and refuses what it cannot finish (rules: fair queue, overload)."""

import itertools
from collections import Counter

import pytest
from msgspec.structs import replace

from raftlog.raft.consensus.entries import COMMAND, HEADER_BYTES, NO_SESSION, client_payload
from raftlog.raft.server.commands.call_queue import CallQueue
from raftlog.raft.server.commands.calls import GROUP_TIME, Call, Report

RENEW, RELEASE = "raftlog_locks.renew", "raftlog_locks.release"
DURATIONS = {"buy": 0.002, "pay": 0.03, "report": 0.6, "expire": 0.01, "hang": 3.0, RENEW: 0.002, RELEASE: 0.002}
COMMIT = 0.005


class Leader:
    """A queue and a worker, in simulated time. `hang` runs into its time limit."""

    def __init__(self):
        self.queue = CallQueue(lambda command: command in (RENEW, RELEASE))
        self.queue.command_of = lambda payload: payload[HEADER_BYTES:].decode()
        self.now = 0.0
        self.overhead = COMMIT
        self.runs = Counter()
        self._sequences = itertools.count(1)

    def offer(self, command, timeout=10.0):
        payload = client_payload(COMMAND, b"s" * 16, next(self._sequences), 0, command.encode())
        refusal = self.queue.refusal_of(payload, self.now + timeout, self.now)
        if refusal is None:
            self.queue.add(payload, self.now + timeout, "", self.now)
        return refusal

    def fill(self, command, length=8, is_scheduled=False):
        for _ in range(length - self.queue.lengths().get(command, 0)):
            if is_scheduled or command == "expire":
                payload = client_payload(COMMAND, NO_SESSION, next(self._sequences), 0, command.encode())
                self.queue.add_scheduled(Call(payload), self.now)
            else:
                self.offer(command, timeout=1000)

    def step(self):
        """Run one group, and return the commands that it has committed."""
        batch, durations, ended = self.queue.take(self.now), {}, {}
        self.now += self.overhead
        for call in batch:
            command = self.queue.command_of(call.payload)
            if not call.failure:
                self.runs[command] += 1
                durations[call.key] = DURATIONS[command]
                self.now += DURATIONS[command]
                if command == "hang":
                    self.queue.update(Report([replace(call, failure=b"x")], durations=durations), self.now)
                    return []
            ended[call.key] = command
            if sum(durations.values()) > GROUP_TIME:
                break
        self.queue.answered(ended)
        self.queue.update(Report(durations=durations), self.now)
        return list(ended.values())


@pytest.fixture
def leader():
    return Leader()


@pytest.mark.parametrize("commands", [("buy", "pay"), ("buy", "report", "hang"), ("pay", "expire"), ("pay", RENEW)])
def test_busy_commands_get_equal_time(leader, commands):
    while leader.now < 60:
        for command in commands:
            leader.fill(command, 40)
        leader.step()
    times = [leader.runs[command] * DURATIONS[command] for command in commands]
    assert min(times) > 0.7 * max(times)


def test_an_idle_command_saves_up_no_time(leader):
    while leader.now < 30:
        leader.fill("pay")
        leader.step()
    leader.fill("report")
    assert "pay" in leader.step() + leader.step()


def test_the_commands_of_locks_go_first_in_their_order(leader):
    for command in ("report", "buy", RENEW, RELEASE, RENEW):
        leader.offer(command)
    assert leader.step() == [RENEW, RELEASE, RENEW]


@pytest.mark.parametrize(
    ("running", "waiting", "may_extend"),
    [
        ("buy", "buy", True),
        ("buy", RENEW, False),
        ("buy", "pay", False),
        ("buy", "expire", False),
        ("report", "report", False),
    ],
)
def test_only_a_group_of_short_calls_that_no_other_lane_waits_for_may_be_extended(leader, running, waiting, may_extend):
    for _ in range(3):
        leader.offer(running)
        leader.now += 1
        leader.step()
    leader.offer(running)
    assert leader.queue.take(leader.now + 1)
    leader.fill(waiting, 2)
    assert leader.queue.may_extend_group() is may_extend


def test_short_commands_share_a_group(leader):
    leader.offer("buy")
    leader.offer("pay")
    assert leader.step() == ["buy", "pay"]


def test_a_call_that_had_finished_is_rolled_back_only_once(leader):
    leader.offer("buy")
    leader.fill("hang", 2)
    assert (leader.step(), leader.step()) == ([], ["buy", "hang"])
    leader.offer("buy")  # by now, `hang` is known to be slow
    assert leader.step() == ["buy"]
    assert leader.runs == {"buy": 3, "hang": 1}


@pytest.mark.parametrize("is_writer", [False, True])
def test_sequential_work_gets_many_turns_between_two_slow_calls(leader, is_writer):
    leader.fill("report", 2)
    turns = 0
    while leader.queue:
        leader.step()  # a batch is chosen before the caller is back
        turns += 1
        if is_writer:
            leader.queue.note_write(leader.now)
        else:
            leader.offer("buy")
            leader.step()
    assert 10 < turns < 100


@pytest.mark.parametrize("command", ["buy", "pay", "report"])
def test_under_overload_calls_are_refused_instead_of_expiring(leader, command):
    offered = 0
    while leader.now < 20:
        while offered <= 5 * leader.now / DURATIONS[command]:
            offered += 1
            leader.offer(command)
        leader.step()
    outcomes = leader.queue.measures.outcomes
    assert outcomes[command, "applied"] * DURATIONS[command] > 0.8 * leader.now
    assert outcomes[command, "refused"] > offered / 2
    assert not outcomes[command, "expired"]
    assert (leader.offer("expire"), leader.offer(RENEW), leader.offer(command, timeout=60)) == (None, None, None)


def test_a_fast_moment_under_overload_does_not_admit_more_than_can_be_finished(leader, monkeypatch):
    offered = 0
    while leader.now < 40:
        monkeypatch.setitem(DURATIONS, "buy", 0.004 if leader.now % 4 > 3 else 0.012)
        while offered <= 1000 * leader.now:
            offered += 1
            leader.offer("buy")
        leader.step()
    assert not leader.queue.measures.outcomes["buy", "expired"]


def test_one_stall_does_not_cause_refusals(leader, monkeypatch):
    for seconds in (0.002, 0.002, 3.0):
        monkeypatch.setitem(DURATIONS, "buy", seconds)
        leader.offer("buy")
        leader.step()
    assert not any(leader.offer("buy") for _ in range(1000))


def test_a_burst_for_a_command_that_has_never_run_is_postponed(leader):
    leader.fill("report")
    assert not leader.offer("report").is_final


@pytest.mark.parametrize(("busy", "other"), [(RENEW, "buy"), ("buy", RENEW), ("buy", "report")])
def test_lanes_take_turns_although_each_group_waits_for_an_import(leader, busy, other):
    leader.overhead = 1.0
    ended = []
    for _ in range(40):
        leader.fill(busy, 1)
        leader.fill(other, 1)
        ended += leader.step()
    assert ended.count(other) >= 10


def test_scheduled_calls_share_the_worker_by_command(leader):
    leader.fill("hang", 12, is_scheduled=True)
    leader.fill("expire", 1)
    while "expire" not in leader.step():
        pass
    assert leader.runs["hang"] == 1


@pytest.mark.parametrize("is_idle", [True, False])
@pytest.mark.parametrize(("duration", "overhead"), [(2.5, COMMIT), (0.002, 8.0)])
def test_slow_calls_cause_no_refusals_ten_seconds_later(leader, monkeypatch, is_idle, duration, overhead):
    for seconds, leader.overhead in [(0.002, COMMIT), (duration, overhead), (duration, overhead)]:
        monkeypatch.setitem(DURATIONS, "buy", seconds)
        leader.now += 0.1
        leader.offer("buy")
        leader.step()
    monkeypatch.setitem(DURATIONS, "buy", 0.002)
    leader.overhead = COMMIT
    for _ in range(5):
        leader.now += 2
        if not is_idle:
            leader.offer("buy")
            leader.step()
    postponed = [refusal for _ in range(200) if (refusal := leader.offer("buy"))]
    assert not any(refusal.is_final for refusal in postponed)
    leader.step()
    assert not any(leader.offer("buy") for _ in postponed)
