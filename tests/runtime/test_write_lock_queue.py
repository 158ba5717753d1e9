"""The leader grants the write lock to one process at a time. Meanwhile it holds back other proposals.

Rule: cluster's write lock.
"""

import pytest

from raftlog.consensus.entries import COMMAND, KEY, OPEN_SESSION, RESERVE, SCHEMA, TRANSACTION, client_payload
from raftlog.runtime import write_lock_queue
from raftlog.runtime.write_lock_queue import HOLD_LIMIT, LEASE, REPEATED_WITHIN, SCHEMA_LOCK_HOLD_LIMIT, WriteLockQueue

MINE, OTHERS = b"m" * 16, b"o" * 16


def payload(kind, session=OTHERS, sequence=1):
    return client_payload(kind, session, sequence, 0, b"")


def key(number=1, session=MINE):
    return payload(TRANSACTION, session, number)[KEY]


def ask(queue, asked, node_id="a", is_schema_lock=False, is_renewal=False, now=0.0):
    return queue.ask(asked, node_id, is_schema_lock=is_schema_lock, is_renewal=is_renewal, now=now)


@pytest.fixture
def queue():
    return WriteLockQueue()


@pytest.fixture
def locked(queue):
    """A queue that has granted the write lock to `key(1)`, at 0 s."""
    ask(queue, key(1))
    queue.grant(7, 0.0)
    return queue


@pytest.fixture
def schema_locked(queue):
    """A queue that has granted a schema lock to `key(1)`, at 0 s."""
    ask(queue, key(1), is_schema_lock=True)
    queue.grant(7, 0.0)
    return queue


def test_write_locks_are_granted_in_the_order_of_the_first_requests(queue):
    for number, node_id in ((1, "a"), (2, "b"), (3, "a"), (1, "a")):
        ask(queue, key(number), node_id)
    served = []
    while (holder := queue.grant(10 + len(served), 0.0)) is not None:
        served.append((holder.key, holder.node_id, holder.index))
        assert queue.grant(99, 0.0) is None
        queue.release(holder.key)
    assert served == [(key(1), "a", 10), (key(2), "b", 11), (key(3), "a", 12)]
    assert queue.is_idle


@pytest.mark.parametrize(
    ("kind", "session", "sequence", "by_write_lock", "by_schema_lock"),
    [
        (TRANSACTION, OTHERS, 1, True, True),
        (SCHEMA, OTHERS, 1, True, True),
        (COMMAND, OTHERS, 1, False, True),
        (RESERVE, OTHERS, 1, False, False),
        (OPEN_SESSION, OTHERS, 0, False, False),
        (TRANSACTION, MINE, 1, False, False),
        (TRANSACTION, MINE, 2, True, False),  # another thread of the holder's process
        (COMMAND, MINE, 2, False, False),
    ],
)
def test_a_write_lock_holds_back_transactions_and_a_schema_lock_also_commands(
    kind, session, sequence, by_write_lock, by_schema_lock
):
    entry = payload(kind, session, sequence)
    for is_schema_lock, expected in ((False, by_write_lock), (True, by_schema_lock)):
        queue = WriteLockQueue()
        assert not queue.holds_back(entry)
        ask(queue, key(1), is_schema_lock=is_schema_lock)
        queue.grant(7, 0.0)
        assert queue.holds_back(entry) is expected
        queue.release(key(1))
        assert not queue.holds_back(entry)


def test_an_ordinary_write_lock_ends_with_its_holders_entry_and_a_schema_lock_does_not(queue):
    for number, is_schema_lock in ((1, False), (2, True)):
        ask(queue, key(number), is_schema_lock=is_schema_lock)
        queue.grant(7, 0.0)
        queue.appended([payload(COMMAND), payload(TRANSACTION, MINE, 5)])
        assert queue.holder is not None
        queue.appended([payload(TRANSACTION, MINE, number)])
        assert (queue.holder is not None) is is_schema_lock


def test_a_request_that_is_repeated_after_its_entry_is_not_a_new_one(locked):
    locked.appended([payload(TRANSACTION, MINE, 1)])
    ask(locked, key(1))
    assert locked.is_idle
    ask(locked, key(2))
    assert locked.grant(8, 0.0).key == key(2)


def test_a_renewal_that_comes_after_the_release_is_too_late(schema_locked):
    schema_locked.release(key(1))
    ask(schema_locked, key(1), is_schema_lock=True, is_renewal=True)
    assert schema_locked.is_idle


@pytest.mark.parametrize(
    "end",
    [
        lambda queue: queue.release(key(1)),
        lambda queue: queue.node_lost("a"),
        lambda queue: queue.expire(LEASE),
        lambda queue: queue.forget(),
    ],
    ids=["released", "connection lost", "lease over", "leader changed"],
)
def test_a_write_lock_ends(locked, end):
    assert locked.deadline == LEASE
    locked.expire(LEASE - 0.01)
    locked.node_lost("b")
    locked.release(key(2))
    assert locked.holder is not None
    end(locked)
    assert locked.is_idle


def test_a_renewal_prolongs_the_lease_and_a_repetition_is_answered_again(locked):
    assert ask(locked, key(1), is_renewal=True, now=2.0) is False
    assert locked.deadline == 2.0 + LEASE
    assert ask(locked, key(1), now=2.5) is True
    locked.expire(2.0 + LEASE)
    assert locked.holder is not None


def test_a_renewal_of_a_forgotten_write_lock_is_taken_up_for_a_schema_lock_only_and_goes_first(queue):
    ask(queue, key(1))
    ask(queue, key(2), is_renewal=True)
    ask(queue, key(3), is_schema_lock=True, is_renewal=True)
    assert list(queue.waiting) == [key(3), key(1)]


def test_a_request_that_is_not_repeated_is_forgotten(locked):
    ask(locked, key(2), now=0.0)
    ask(locked, key(3), "b", now=0.0)
    ask(locked, key(2), now=1.0)
    locked.expire(REPEATED_WITHIN)
    assert list(locked.waiting) == [key(2)]
    locked.node_lost("a")
    assert locked.is_idle


def test_held_proposals_are_appended_in_order_before_the_next_write_lock(locked):
    first, second = payload(TRANSACTION, OTHERS, 1), payload(TRANSACTION, OTHERS, 2)
    locked.hold([first], "b", 4, 0.1)
    locked.hold([second], "", 0, 0.2)
    assert locked.next_held_back() is None
    locked.appended([payload(TRANSACTION, MINE, 1)])
    for expected in (first, second):
        assert locked.next_held_back().payloads == [expected]
        locked.taken()
    assert locked.is_idle


def test_an_ordinary_write_lock_does_not_keep_others_waiting_for_long(locked):
    ask(locked, key(1), is_renewal=True, now=2.0)
    ask(locked, key(1), is_renewal=True, now=4.0)
    locked.hold([payload(TRANSACTION)], "b", 4, 0.5)
    assert locked.expire(0.4 + HOLD_LIMIT) == []
    assert locked.holder is not None
    assert locked.expire(0.5 + HOLD_LIMIT) == []
    assert locked.holder is None
    assert locked.next_held_back() is not None


def test_an_ordinary_write_lock_has_an_end_where_others_wait_for_it(locked):
    for now in range(1, int(2 * HOLD_LIMIT)):
        ask(locked, key(1), is_renewal=True, now=now)
        ask(locked, key(2), now=now)
        locked.expire(now)
        assert locked.holder is not None
    locked.expire(2 * HOLD_LIMIT)
    assert locked.holder is None


def test_a_schema_lock_goes_on_and_refuses_proposals_that_have_waited_for_too_long(schema_locked):
    schema_locked.hold([payload(COMMAND)], "b", 4, 0.5)
    schema_locked.hold([payload(TRANSACTION)], "", 0, 3.0)
    for now in (2.0, 4.0, 6.0, 8.0):
        ask(schema_locked, key(1), is_schema_lock=True, is_renewal=True, now=now)
        assert schema_locked.expire(now) == []
    assert schema_locked.deadline == 0.5 + SCHEMA_LOCK_HOLD_LIMIT
    [refused] = schema_locked.expire(0.5 + SCHEMA_LOCK_HOLD_LIMIT)
    assert refused.request_id == 4
    assert schema_locked.holder is not None
    assert (
        schema_locked.expire(8.0 + LEASE) == []
    )  # after the end of the lease, held proposals go on, and are not refused
    assert schema_locked.holder is None
    assert schema_locked.next_held_back().since == 3.0


def test_the_number_and_the_bytes_of_held_proposals_are_limited(locked, monkeypatch):
    monkeypatch.setattr(write_lock_queue, "MAX_HELD", 2)
    entry = payload(TRANSACTION)
    assert locked.has_room([entry, entry])
    assert not locked.has_room([entry] * 3)
    locked.hold([entry], "b", 1, 0.0)
    assert not locked.has_room([entry, entry])
    locked.release(key(1))
    locked.taken()
    assert locked.has_room([entry, entry])
    monkeypatch.setattr(write_lock_queue, "MAX_HELD_BYTES", len(entry))
    assert locked.has_room([entry])
    assert not locked.has_room([entry, entry])
