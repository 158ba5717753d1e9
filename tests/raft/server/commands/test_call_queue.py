"""The leader's queue hands out a call until it has an outcome, or until its deadline."""

import pytest
from msgspec.structs import replace

from raftlog.raft.consensus.entries import COMMAND, HEADER_BYTES, KEY, NO_SESSION, client_payload
from raftlog.raft.server.commands import call_queue, calls
from raftlog.raft.server.commands.call_queue import CallQueue
from raftlog.raft.server.commands.calls import Call, Report


def payload(sequence, size=0):
    return client_payload(COMMAND, b"s" * 16, sequence, 0, bytes(size))


def take(queue, now=0.0):
    return [call.key[-1] for call in queue.take(now)]


@pytest.fixture
def queue():
    """It has the calls 1 to 3, whose deadlines are at 10, 20 and 30."""
    made = CallQueue()
    for sequence, sender in enumerate(["", "b", "c"], 1):
        made.add(payload(sequence), 10.0 * sequence, sender, now=0.0)
    return made


def test_a_call_stays_until_it_is_answered(queue):
    assert take(queue) == take(queue) == [1, 2, 3]
    assert queue.waiting_peers() == {"b", "c"}
    queue.answered([payload(2)[KEY], payload(9)[KEY]])
    assert take(queue) == [1, 3]


def test_a_call_leaves_at_its_latest_deadline(queue):
    queue.add(payload(1), 25.0, "", now=0.0)
    queue.add(payload(3), 5.0, "c", now=0.0)
    assert take(queue, now=20.0) == [1, 3]


@pytest.mark.parametrize(("expects_release", "fails_at"), [(False, 0.0), (True, 9.0)])
def test_a_call_that_the_leader_cannot_take_waits_only_for_an_expected_release(queue, expects_release, fails_at):
    take(queue)
    queue.answered(payload(sequence)[KEY] for sequence in (2, 3))
    queue.update(Report(unsupported={payload(1)[KEY]: b"failure"}), now=0.0, expects_release=expects_release)
    if expects_release:
        assert (take(queue, fails_at - 0.1), queue.next_retry(0.0)) == ([], fails_at)
    assert [call.failure for call in queue.take(fails_at)] == [b"failure"]


def test_a_call_that_is_resent_while_it_runs_is_answered_again(queue):
    """Its sender may have applied the first entry before it sent the call again."""
    take(queue)
    queue.add(payload(2), 20.0, "b", now=0.0)
    queue.answered(payload(sequence)[KEY] for sequence in (1, 2, 3))
    assert take(queue) == [2]
    queue.answered([payload(2)[KEY]])
    assert not queue


def test_a_call_that_has_rolled_back_a_group_runs_alone_in_its_place(queue):
    queue.update(Report([replace(queue.take(0.0)[1], runs_alone=True)]), now=0.0)
    for sequence in (1, 2, 3):
        assert take(queue) == [sequence]
        queue.answered([payload(sequence)[KEY]])


def test_a_report_does_not_bring_back_a_call_after_a_change_of_leader(queue):
    taken = queue.take(0.0)
    queue.clear()
    queue.update(Report(taken), now=0.0)
    assert take(queue) == []


def test_a_batch_is_limited_in_calls_and_bytes(queue, monkeypatch):
    monkeypatch.setattr(call_queue, "MAX_CALLS", 2)
    assert take(queue) == [1, 2]
    queue.clear()
    for sequence in (4, 5):
        queue.add(payload(sequence, call_queue.MAX_BYTES), 10.0, "", now=0.0)
    assert take(queue) == [4]


def block(queue, position, blocker="a migration", now=0.0):
    queue.update(Report([replace(queue.take(now)[position], blocker=blocker)]), now)


def test_a_call_that_was_not_allowed_to_wait_is_the_first_of_the_next_batch(queue):
    block(queue, 1)
    assert take(queue) == [2, 1, 3]
    assert queue.wait_until() == 10.0 - calls.GIVE_UP_MARGIN


def test_after_a_wait_in_vain_the_other_calls_run_without_waiting(queue):
    block(queue, 0)
    assert (take(queue), queue.wait_until()) == ([2, 3], 0.0)
    assert take(queue, queue.next_retry(0.0)) == [1, 2, 3]


def test_calls_with_different_blockers_take_turns_at_waiting(queue):
    block(queue, 1)
    block(queue, 2, "a short transaction")
    block(queue, 0)
    assert take(queue, queue.next_retry(0.0))[0] == 3


def test_a_blocked_call_gives_up_before_its_deadline_even_during_a_pause(queue):
    block(queue, 0, now=8.9)
    assert queue.next_retry(8.9) == 9.0
    (call,) = queue.take(9.0)
    assert call.must_give_up(9.0)


def test_calls_behind_a_blocked_one_give_up_in_time_without_an_attempt(queue):
    queue.add(payload(4), 10.0, "", now=0.0)
    queue.command_of = lambda payload: "another"
    queue.add(payload(5), 10.0, "", now=0.0)
    block(queue, 0, now=9.1)
    assert [call.key[-1] for call in queue.take(9.1) if call.must_give_up(9.1)] == [1, 4]


def test_a_scheduled_call_whose_failure_is_blocked_lets_the_others_run(queue):
    queue.add_scheduled(Call(client_payload(COMMAND, NO_SESSION, 9, 0, b""), failure=b"timed out"), now=0.0)
    assert take(queue) == [9]
    block(queue, 0)
    assert take(queue) == [1, 2, 3]


def admits(queue, count, now):
    for sequence in range(10, 10 + count):
        if queue.refusal_of(payload(sequence), now + 10, now):
            return False
        queue.add(payload(sequence), now + 10, "", now)
    return True


def test_a_queue_is_long_only_if_it_has_many_calls_and_the_worker_finishes_some():
    queue = CallQueue()
    for sequence in range(1, 11):
        queue.add(payload(sequence), 60.0, "", 0.0)
    queue.update(Report(durations={queue.take(0.0)[0].key: 0.3}), 0.3)
    assert (queue.long_queues(0.4, now=0.5), queue.long_queues(60, now=0.5)) == ({"": 10}, {})
    assert queue.long_queues(0.4, now=2.0) == {}
    queue.answered([queue.take(0.5)[0].key])
    assert queue.long_queues(0.4, now=0.5) == {}


def test_a_command_whose_first_calls_are_blocked_is_not_overloaded(queue):
    for now, waited in enumerate([0.1, 0.498, 0.498]):  # a new worker's first call is slow
        call = replace(queue.take(now)[0], blocker="a migration")
        queue.update(Report([call], durations={call.key: 0.5}, lock_waits={call.key: waited}), now + 0.5)
    assert admits(queue, 64, now=3.0)


def test_a_wait_for_a_busy_row_is_expected_once_for_each_group(queue):
    for now in range(3):
        key = queue.take(now)[0].key
        queue.answered([key])
        queue.update(Report(durations={key: 0.8}, lock_waits={key: 0.798}), now + 0.8)
    assert admits(queue, 64, now=3.0)
    assert not admits(queue, 1000, now=3.0)


def test_after_a_long_wait_in_vain_calls_for_other_rows_have_the_worker_for_as_long(queue):
    call = replace(queue.take(0.0)[0], blocker="an import")
    queue.update(Report([call], durations={call.key: 3.0}, lock_waits={call.key: 3.0}), 3.0)
    assert (take(queue, 5.9), queue.wait_until()) == ([2, 3], 0.0)
    assert take(queue, 6.0) == [1, 2, 3]


def test_after_a_long_successful_wait_no_call_waits_while_others_keep_coming(queue):
    key = queue.take(0.0)[0].key
    queue.update(Report(durations={key: 2.0}, lock_waits={key: 2.0}), now := 2.0)
    while queue.take(now) and not queue.wait_until():
        queue.update(Report(), now := now + 0.01)
    assert now == pytest.approx(4.0, abs=0.02)


@pytest.mark.xfail(strict=True, reason="the lane with the least time gets every wait (docs/reference/commands.md)")
def test_a_busy_command_retries_its_blocked_call_while_another_command_remains_blocked():
    stuck, released = payload(1), payload(2)
    queue = CallQueue()
    queue.command_of = lambda each: "archive" if each == stuck else "buy"
    queue.add(stuck, 60.0, "", now=0.0)
    block(queue, 0)
    queue.add(released, 10.0, "", now=0.0)
    block(queue, 0, "a short transaction")
    tried = []
    for step in range(3, 160):
        now = step * 0.05
        queue.add(payload(step), now + 10, "", now)
        call = queue.take(now)[0]
        tried.append(call.payload)
        if call.payload == stuck:
            queue.update(Report([call], durations={call.key: 0.01}, lock_waits={call.key: 0.01}), now + 0.01)
        else:
            queue.answered([call.key])
            queue.update(Report(durations={call.key: 0.03}), now + 0.04)
    assert released in tried


def test_scheduled_calls_rest_from_the_second_timeout_in_a_row():
    def add_due_calls(now):
        for number in range(1, 10):
            queue.add_scheduled(Call(client_payload(COMMAND, NO_SESSION, number, 0, b"expire")), now)

    def attempt(now, *, times_out):
        add_due_calls(now - 3)
        call = queue.take(now - 3)[0]
        failed = [replace(call, failure=b"failure")] if times_out else []
        queue.update(Report(failed, durations={call.key: 3.0}, transient=[each.key for each in failed]), now)
        assert call.key in [each.key for each in queue.scheduled()["expire"]]  # its outcome is still to be committed
        queue.answered([call.key])
        add_due_calls(now)
        return len(queue)

    queue = CallQueue()
    queue.command_of = lambda payload: payload[HEADER_BYTES:].decode()
    assert [attempt(10, times_out=True), attempt(20, times_out=False), attempt(30, times_out=True)] == [9, 9, 9]
    assert attempt(40, times_out=True) == 0
    add_due_calls(54.9)
    assert len(queue) == 0
    queue.add(client_payload(COMMAND, b"s" * 16, 1, 0, b"expire"), 60.0, "", now=50.0)
    assert take(queue, 54.9) == [1]  # a caller does not rest
    queue.clear()
    assert [attempt(58, times_out=True), attempt(76, times_out=False), attempt(80, times_out=True)] == [0, 9, 9]
