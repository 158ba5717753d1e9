"""The leader's queue for the cluster's write lock, in virtual time."""

import pytest

from raftlog.consensus.entries import COMMAND, KEY, OPEN_SESSION, RESERVE, SCHEMA, TRANSACTION, client_payload
from raftlog.runtime.ports import Claim
from raftlog.runtime.write_lock_queue import HOLD_LIMIT, LEASE, RECONNECT_WITHIN, WriteLockQueue

MINE, OTHERS = b"m" * 16, b"o" * 16


def payload(session, sequence=1, kind=TRANSACTION):
    return client_payload(kind, session, sequence, 0, b"x")


def claim(session, sequence=1, timeout=5.0, **more):
    return Claim(payload(session, sequence)[KEY], f"program {session[:1].decode()}", timeout, 10.0, **more)


def report(queue, node_id, *claims, now=0.0, is_intact=True):
    queue.report(node_id, claims, lambda _: is_intact, now)


def holder_of(queue):
    return queue.holder and queue.holder.claim.key


def held(**kind):
    queue = WriteLockQueue()
    report(queue, "b", claim(MINE, **kind))
    assert queue.grant(7, 0.0).index == 7
    return queue


def test_the_lock_is_granted_in_the_order_of_the_first_reports():
    queue = held()
    report(queue, "c", claim(OTHERS, 1))
    report(queue, "b", claim(MINE), claim(MINE, 2))
    report(queue, "c", claim(OTHERS, 2), claim(OTHERS, 1))
    assert queue.grant(8, 0.0) is None
    order = []
    for entry in (payload(MINE), payload(OTHERS, 1), payload(MINE, 2)):
        queue.appended([entry])
        order.append(queue.grant(8, 0.0).claim)
    assert order == [claim(OTHERS, 1), claim(MINE, 2), claim(OTHERS, 2)]


@pytest.mark.parametrize(
    ("kind", "of_others", "of_its_process"),
    [
        ({}, {TRANSACTION, SCHEMA, COMMAND}, {TRANSACTION, SCHEMA, COMMAND}),
        ({"is_schema_lock": True}, {TRANSACTION, SCHEMA, COMMAND}, set()),
    ],
)
def test_what_a_lock_holds_back(kind, of_others, of_its_process):
    queue, kinds = held(**kind), (TRANSACTION, SCHEMA, COMMAND, RESERVE, OPEN_SESSION)
    assert {each for each in kinds if queue.holds_back(payload(OTHERS, 1, each))} == of_others
    assert {each for each in kinds if queue.holds_back(payload(MINE, 2, each))} == of_its_process
    assert not queue.holds_back(payload(MINE))


def test_a_lock_lasts_as_long_as_it_is_reported_however_long_others_wait():
    queue = held()
    for now in range(3600):
        report(queue, "b", claim(MINE, granted_at=7), now=now)
        report(queue, "c", claim(OTHERS), now=now)
        queue.expire(now)
        assert queue.grant(7, now) is None
    assert queue.holder.describe(3599) == "program m (node b) has held the write lock for 3599.0 s"


def test_a_claim_that_is_still_reported_after_its_entry_is_not_a_new_one():
    queue = held()
    queue.appended([payload(MINE)])
    report(queue, "b", claim(MINE))
    report(queue, "b", claim(MINE, granted_at=7))
    assert queue.is_idle


def test_a_lock_ends_when_its_node_leaves_it_out_is_silent_or_stays_disconnected():
    queue = held()
    report(queue, "c")
    assert queue.holder
    report(queue, "b")
    assert queue.is_idle
    for disconnects, lasts in ((False, LEASE), (True, RECONNECT_WITHIN)):
        queue = held()
        if disconnects:
            queue.node_lost("b", 0.0)
        assert queue.deadline == lasts
        queue.expire(lasts - 0.01)
        assert queue.holder
        queue.expire(lasts)
        assert queue.is_idle


def test_a_waiting_claim_ends_with_its_reports_or_its_node():
    queue = held()
    report(queue, "c", claim(OTHERS, 1))
    report(queue, "d", claim(OTHERS, 2), now=1.0)
    queue.node_lost("d", 1.0)
    queue.expire(LEASE)
    assert queue.is_idle


def test_a_lapsed_lock_resumes_only_if_nobody_has_held_it_or_written_since():
    queue, again = held(), claim(MINE, granted_at=7)
    queue.expire(LEASE)
    report(queue, "b", again, is_intact=False)
    assert queue.is_idle
    report(queue, "b", again)
    assert holder_of(queue) == again.key
    queue.expire(LEASE)
    report(queue, "c", claim(OTHERS))
    queue.grant(7, 0.0)
    report(queue, "c")
    report(queue, "b", again)
    assert queue.is_idle


@pytest.mark.parametrize("silent", [False, True])
def test_a_new_leader_waits_for_every_report_so_that_the_holder_keeps_its_lock(silent):
    queue = WriteLockQueue()
    queue.start_over(["b", "c"], 0.25)
    report(queue, "c", claim(OTHERS))
    assert queue.grant(8, 0.1) is None
    assert queue.holds_back(payload(OTHERS, 2))
    assert queue.deadline == 0.25
    if silent:
        queue.expire(0.25)
    else:
        report(queue, "b", claim(MINE, granted_at=7))
    queue.grant(8, 0.25)
    assert holder_of(queue) == claim(OTHERS if silent else MINE).key


def test_held_payloads_are_released_in_order_or_refused_after_the_limit():
    queue = held()
    for number in (1, 2, 3):
        queue.hold([payload(OTHERS, number)], "c", number, number / 10)
    assert queue.take_released() is None
    assert queue.deadline == 0.1 + HOLD_LIMIT
    assert [each.request_id for each in queue.expire(0.1 + HOLD_LIMIT)] == [1]
    queue.appended([payload(MINE)])
    assert [each.request_id for each in iter(queue.take_released, None)] == [2, 3]


def test_the_number_and_the_bytes_of_held_payloads_are_limited(monkeypatch):
    queue, entry = held(), payload(OTHERS)
    queue.hold([entry], "c", 1, 0.0)
    for name, limit in (("MAX_HELD", 2), ("MAX_HELD_BYTES", 2 * len(entry))):
        with monkeypatch.context() as patch:
            patch.setattr(f"raftlog.runtime.write_lock_queue.{name}", limit)
            assert queue.has_room([entry])
            assert not queue.has_room([entry, entry])
