"""The leader's queue hands out a call until it has an outcome, or until its deadline."""

import pytest
from msgspec.structs import replace

from raftlog.raft.consensus.entries import COMMAND, KEY, client_payload
from raftlog.raft.server import calls
from raftlog.raft.server.calls import CallQueue


def payload(sequence, size=0):
    return client_payload(COMMAND, bytes(16), sequence, 0, bytes(size))


def take(queue, now=0.0):
    return [call.key[-1] for call in queue.take(now)]


@pytest.fixture
def queue():
    """It has the calls 1 to 3, whose deadlines are at 10, 20 and 30."""
    made = CallQueue()
    for sequence, sender in enumerate(["", "b", "c"], 1):
        made.add(payload(sequence), 10.0 * sequence, sender)
    return made


def test_a_call_stays_until_it_is_answered(queue):
    assert take(queue) == take(queue) == [1, 2, 3]
    assert queue.waiting_peers() == {"b", "c"}
    queue.answered([payload(2)[KEY], payload(9)[KEY]])
    assert take(queue) == [1, 3]


def test_a_call_leaves_at_its_latest_deadline(queue):
    queue.add(payload(1), 25.0, "")
    queue.add(payload(3), 5.0, "c")
    assert take(queue, now=20.0) == [1, 3]


def test_a_call_that_is_resent_while_it_runs_is_answered_again(queue):
    """Its sender may have applied the first entry before it sent the call again."""
    take(queue)
    queue.add(payload(2), 20.0, "b")
    queue.answered(payload(sequence)[KEY] for sequence in (1, 2, 3))
    assert take(queue) == [2]
    queue.answered([payload(2)[KEY]])
    assert not queue


def test_a_call_that_has_rolled_back_a_group_runs_alone_in_its_place(queue):
    queue.update([replace(queue.take(0.0)[1], attempts=1)])
    for sequence in (1, 2, 3):
        assert take(queue) == [sequence]
        queue.answered([payload(sequence)[KEY]])


def test_a_report_does_not_bring_back_a_call_after_a_change_of_leader(queue):
    taken = queue.take(0.0)
    queue.clear()
    queue.update(taken)
    assert take(queue) == []


def test_a_batch_is_limited_in_calls_and_bytes(queue, monkeypatch):
    monkeypatch.setattr(calls, "MAX_CALLS", 2)
    assert take(queue) == [1, 2]
    queue.clear()
    for sequence in (4, 5):
        queue.add(payload(sequence, calls.MAX_BYTES), 10.0, "")
    assert take(queue) == [4]
